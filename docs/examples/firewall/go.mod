module firewall

go 1.25

require github.com/corazawaf/coraza/v3 v3.8.1
