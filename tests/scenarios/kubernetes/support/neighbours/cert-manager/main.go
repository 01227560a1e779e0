// Runs cert-manager's controllers for ACME, or its solver if --token is given.
// Its own commands are separate modules, which are not published.
package main

import (
	"context"
	"flag"
	"log"
	"os"
	"time"

	"github.com/cert-manager/cert-manager/pkg/controller"
	_ "github.com/cert-manager/cert-manager/pkg/controller/acmechallenges"
	_ "github.com/cert-manager/cert-manager/pkg/controller/acmeorders"
	_ "github.com/cert-manager/cert-manager/pkg/controller/certificate-shim/gateways"
	_ "github.com/cert-manager/cert-manager/pkg/controller/certificaterequests/acme"
	_ "github.com/cert-manager/cert-manager/pkg/controller/certificaterequests/approver"
	_ "github.com/cert-manager/cert-manager/pkg/controller/certificates/issuing"
	_ "github.com/cert-manager/cert-manager/pkg/controller/certificates/keymanager"
	_ "github.com/cert-manager/cert-manager/pkg/controller/certificates/readiness"
	_ "github.com/cert-manager/cert-manager/pkg/controller/certificates/requestmanager"
	_ "github.com/cert-manager/cert-manager/pkg/controller/certificates/trigger"
	_ "github.com/cert-manager/cert-manager/pkg/controller/issuers"
	_ "github.com/cert-manager/cert-manager/pkg/issuer/acme"
	"github.com/cert-manager/cert-manager/pkg/issuer/acme/http/solver"
	"k8s.io/klog/v2"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	var challenge solver.HTTP01Solver
	flag.IntVar(&challenge.ListenPort, "listen-port", 0, "the solver's port")
	flag.StringVar(&challenge.Domain, "domain", "", "the challenge's host")
	flag.StringVar(&challenge.Token, "token", "", "the challenge's token")
	flag.StringVar(&challenge.Key, "key", "", "the response to the challenge")
	nameserver := flag.String("nameserver", "", "the DNS server for the self check")
	flag.Parse()
	if challenge.Token != "" {
		log.Fatal(challenge.Listen(klog.Background()))
	}

	options := controller.ContextOptions{Kubeconfig: os.Getenv("KUBECONFIG")}
	options.EnableGatewayAPI = true
	options.HTTP01SolverImage = "cert-manager"
	options.HTTP01SolverNameservers = []string{*nameserver}
	options.DNS01CheckRetryPeriod = time.Second
	options.MaxConcurrentChallenges = 10
	options.DefaultIssuerKind = "Issuer"
	options.DefaultIssuerGroup = "cert-manager.io"
	factory := must(controller.NewContextFactory(context.Background(), options))
	for _, create := range controller.Known() {
		created := must(create(factory))
		go func() { log.Fatal(created.Run(2, context.Background())) }()
	}
	shared := must(factory.Build())
	shared.KubeSharedInformerFactory.Start(nil)
	shared.SharedInformerFactory.Start(nil)
	shared.HTTP01ResourceMetadataInformersFactory.Start(nil)
	shared.GWShared.Start(nil)
	select {}
}
