// A client for the scenarios. It reaches a.test at $SERVER, or else at 127.0.1.1.
package main

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quic-go/quic-go"
	"github.com/quic-go/quic-go/http3"
)

const origin = "https://a.test"

var server = cmp.Or(os.Getenv("SERVER"), "127.0.1.1") + ":443"

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func settings() *tls.Config {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(must(os.ReadFile("a.pem")))
	return &tls.Config{RootCAs: roots, ServerName: "a.test", NextProtos: []string{"h3"}}
}

// overQUIC returns a client that tries the addresses in order.
func overQUIC(addresses ...string) *http.Client {
	dial := func(ctx context.Context, _ string, secure *tls.Config, config *quic.Config) (connection *quic.Conn, err error) {
		for _, address := range addresses {
			if connection, err = quic.DialAddr(ctx, address, secure, config); err == nil {
				break
			}
		}
		return
	}
	return &http.Client{Transport: &http3.Transport{TLSClientConfig: settings(), QUICConfig: &quic.Config{HandshakeIdleTimeout: 2 * time.Second}, Dial: dial}}
}

func overTCP() *http.Client {
	dial := func(_ context.Context, network, _ string) (net.Conn, error) { return net.Dial(network, server) }
	secure := settings()
	secure.NextProtos = nil
	return &http.Client{Transport: &http.Transport{TLSClientConfig: secure, DialContext: dial, ForceAttemptHTTP2: true}}
}

func get(client *http.Client, path string) ([]byte, error) {
	response, err := client.Get(origin + path)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	if response.StatusCode != 200 || response.ProtoMajor < 2 {
		return nil, fmt.Errorf("%s %s", response.Proto, response.Status)
	}
	return io.ReadAll(response.Body)
}

func together(count int, work func()) {
	var group sync.WaitGroup
	for range count {
		group.Go(work)
	}
	group.Wait()
}

// transfer downloads a body, and uploads it with a trailer.
func transfer(mebibytes string) {
	client := overQUIC(server)
	body := must(get(client, "/download/"+mebibytes))
	request := must(http.NewRequest("POST", origin+"/upload", io.NopCloser(bytes.NewReader(body))))
	request.Trailer = http.Header{"X-Sent": {"yes"}}
	response := must(client.Do(request))
	digest := must(io.ReadAll(response.Body))
	fmt.Println(string(digest), response.Trailer.Get("X-Received"))
}

// load sends requests until it is interrupted, and fails if one of them does.
func load(interrupted context.Context, path string, connections int) {
	var count atomic.Int64
	together(connections, func() {
		client := overQUIC(server, "127.0.1.2:443")
		together(4, func() {
			for interrupted.Err() == nil {
				must(get(client, path))
				count.Add(1)
			}
		})
	})
	fmt.Println("none of", count.Load(), "requests failed")
}

// pages loads a page and then its 50 objects of 20 KiB, each time on a new connection.
func pages(rounds int) {
	times := map[string][]time.Duration{}
	for range rounds {
		for name, client := range map[string]*http.Client{"HTTP/2": overTCP(), "HTTP/3": overQUIC(server)} {
			start := time.Now()
			must(get(client, "/bytes/20480"))
			together(50, func() { must(get(client, "/bytes/20480")) })
			times[name] = append(times[name], time.Since(start))
			client.CloseIdleConnections()
		}
	}
	for _, name := range []string{"HTTP/2", "HTTP/3"} {
		var sum time.Duration
		for _, each := range times[name] {
			sum += each
		}
		slices.Sort(times[name])
		median, tail := times[name][rounds/2], times[name][rounds*95/100]
		fmt.Printf("%s median %d ms, mean %d ms, p95 %d ms; ", name, median.Milliseconds(), sum.Milliseconds()/int64(rounds), tail.Milliseconds())
	}
}

func main() {
	interrupted, _ := signal.NotifyContext(context.Background(), os.Interrupt)
	switch arguments := os.Args[2:]; os.Args[1] {
	case "get":
		fmt.Println(string(must(get(overQUIC(server), arguments[0]))))
	case "transfer":
		transfer(arguments[0])
	case "load":
		load(interrupted, arguments[0], must(strconv.Atoi(arguments[1])))
	case "backend":
		serveBudgets()
	case "fill":
		fill(must(time.ParseDuration(arguments[0])))
	case "repeat":
		together(4, func() {
			client := overQUIC(server)
			together(8, func() {
				for range must(strconv.Atoi(arguments[1])) / 32 {
					must(get(client, arguments[0]))
				}
			})
		})
	case "pause":
		connection := connect()
		// The handshake's last packets must not arrive after the crash.
		time.Sleep(time.Second)
		fmt.Println("connected")
		<-interrupted.Done()
		must(must(connection.OpenStream()).Write(request))
		<-connection.Context().Done()
		fmt.Println(context.Cause(connection.Context()))
	case "pages":
		pages(must(strconv.Atoi(arguments[0])))
	case "flood":
		flood(arguments[0])
	default:
		log.Fatal("unknown command")
	}
}
