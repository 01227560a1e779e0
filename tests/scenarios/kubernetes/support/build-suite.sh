#!/bin/sh
# Usage: build-suite.sh FOLDER [VERSION]. Builds the official Gateway API conformance suite, unchanged, and its echo server.
# The programs are FOLDER/bin/conformance.test and FOLDER/bin/echo-basic.
set -eu
version=${2:-v1.7.0}
api=sigs.k8s.io/gateway-api
# The suite needs this version of Go, which the go command downloads as a module.
export GOTOOLCHAIN=go1.27.3
mkdir -p "$1/suite" "$1/bin"
cd "$1/suite"
rm -f go.mod go.sum
go mod init rig
# The suite's go.mod names its parent as v0.0.0-00010101..., with a replace that applies only inside that repository.
go mod edit -require "$api/conformance@$version" -replace "$api=$api@$version" -require "$api-conformance-images@v0.2.0"
cat > suite_test.go <<END
package rig

import (
	"testing"

	"$api/conformance"
)

func TestConformance(t *testing.T) { conformance.RunConformance(t) }
END
export CGO_ENABLED=0 GOFLAGS="-mod=mod -buildvcs=false"
go test -c -vet=off -gcflags='all=-N -l -dwarf=false' -ldflags='-s -w' -o ../bin/conformance.test .
go build -gcflags='all=-N -l -dwarf=false' -ldflags='-s -w' -o ../bin/echo-basic "$api-conformance-images/echo-basic"
