module neighbours

go 1.26.0

require (
	github.com/cert-manager/cert-manager v1.21.3
	go.etcd.io/etcd/server/v3 v3.6.17
	sigs.k8s.io/cli-utils v0.37.2
)
