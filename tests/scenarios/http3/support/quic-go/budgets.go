package main

import (
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"crypto/tls"
	"encoding/base64"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quic-go/quic-go"
	"github.com/quic-go/quic-go/http3"
)

const tokenSecret = "0123456789abcdef0123456789abcdef"

var protocols = []string{"HTTP/1.1", "HTTP/2", "HTTP/3"}

// zeros is an endless body.
type zeros struct{}

func (zeros) Read(buffer []byte) (int, error) {
	clear(buffer)
	return len(buffer), nil
}

// serveBudgets is the backend of `fill`. It reads no request body.
func serveBudgets() {
	page := make([]byte, 256<<10)
	http.HandleFunc("/unread", func(response http.ResponseWriter, _ *http.Request) { io.Copy(response, zeros{}) })
	http.HandleFunc("/cached/", func(response http.ResponseWriter, _ *http.Request) { response.Write(page) })
	http.HandleFunc("GET /page", func(response http.ResponseWriter, _ *http.Request) { response.Write(page) })
	http.HandleFunc("/", func(_ http.ResponseWriter, request *http.Request) {
		if request.Method == "POST" {
			select {}
		}
	})
	log.Fatal(http.ListenAndServe("127.0.0.1:4001", nil))
}

// clientAt returns a client with its own connections from the address 127.0.5.HOST, and with small windows.
func clientAt(host int, protocol string) *http.Client {
	local := net.IPv4(127, 0, 5, byte(host))
	if protocol == "HTTP/3" {
		transport := &quic.Transport{Conn: must(net.ListenUDP("udp", &net.UDPAddr{IP: local}))}
		dial := func(ctx context.Context, _ string, _ *tls.Config, config *quic.Config) (*quic.Conn, error) {
			return transport.Dial(ctx, must(net.ResolveUDPAddr("udp", server)), settings(), config)
		}
		config := &quic.Config{InitialStreamReceiveWindow: 16 << 10, HandshakeIdleTimeout: 30 * time.Second, MaxIdleTimeout: 5 * time.Minute}
		return &http.Client{Transport: &http3.Transport{QUICConfig: config, Dial: dial}}
	}
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: local}}
	secure := settings()
	secure.NextProtos = nil
	transport := &http.Transport{
		TLSClientConfig: secure,
		DialContext:     func(ctx context.Context, network, _ string) (net.Conn, error) { return dialer.DialContext(ctx, network, server) },
		HTTP2:           &http.HTTP2Config{MaxReceiveBufferPerStream: 16 << 10},
	}
	if protocol == "HTTP/2" {
		transport.ForceAttemptHTTP2, transport.MaxConnsPerHost = true, 1
	}
	return &http.Client{Transport: transport}
}

// token returns a large JWT that differs for each number.
func token(number int64) string {
	encode := base64.RawURLEncoding.EncodeToString
	claims := fmt.Sprintf(`{"iss":"https://a.test","aud":"a","sub":"%d","exp":4000000000,"x":"%s"}`, number, strings.Repeat("x", 20_000))
	signed := encode([]byte(`{"alg":"HS256"}`)) + "." + encode([]byte(claims))
	signature := hmac.New(sha256.New, []byte(tokenSecret))
	signature.Write([]byte(signed))
	return signed + "." + encode(signature.Sum(nil))
}

// fill uses every budget over each protocol at once, and fails if a quiet client is not served meanwhile.
func fill(duration time.Duration) {
	var lock sync.Mutex
	var number atomic.Int64
	results := map[string]int{}
	// Each request is repeated once it has ended. An unread response ends only with the program.
	repeat := func(client *http.Client, path string, body func() io.Reader) {
		for {
			next := number.Add(1)
			request := must(http.NewRequest("GET", origin+strings.Replace(path, "*", fmt.Sprint(next), 1), nil))
			if body != nil {
				request = must(http.NewRequest("POST", origin+path, body()))
			} else if path == "/token" {
				request.Header.Set("Authorization", "Bearer "+token(next))
			}
			result := "closed"
			response, err := client.Do(request)
			if err == nil {
				result = fmt.Sprint(response.StatusCode)
			}
			lock.Lock()
			results[path+" "+result]++
			lock.Unlock()
			if result == "200" && path == "/unread" {
				select {}
			} else if err == nil {
				io.Copy(io.Discard, response.Body)
				response.Body.Close()
			}
			if result != "200" {
				time.Sleep(10 * time.Second)
			}
		}
	}
	endless := func() io.Reader { return zeros{} }
	json := func(size int) func() io.Reader {
		text := []byte(`{"model":"large","prompt":"` + strings.Repeat("a", size) + `"}`)
		return func() io.Reader { return bytes.NewReader(text) }
	}
	var quiet []*http.Client
	for index, protocol := range protocols {
		quiet = append(quiet, clientAt(200+index, protocol))
		must(quiet[index].Get(origin)).Body.Close()
	}
	for _, load := range []struct {
		path              string
		clients, requests int
		body              func() io.Reader
	}{
		{"/cached/*", 1, 2, nil}, {"/token", 1, 4, nil}, {"/states", 1, 1, nil},
		{"/matched", 8, 2, json(3 << 20)}, {"/script", 8, 2, json(1 << 20)}, {"/buffered", 8, 12, json(60 << 10)},
		{"/waiting", 6, 60, json(10)}, {"/waiting", 100, 1, endless}, {"/deaf", 100, 1, endless}, {"/unread", 10, 100, nil},
	} {
		for _, protocol := range protocols {
			for index := range load.clients {
				client := clientAt(1+index%8, protocol)
				for range load.requests {
					go repeat(client, load.path, load.body)
				}
			}
		}
		time.Sleep(time.Second)
	}
	served, slowest := 0, time.Duration(0)
	for end := time.Now().Add(duration); time.Now().Before(end); served++ {
		start := time.Now()
		response := must(quiet[served%len(quiet)].Get(origin + "/page"))
		if length := len(must(io.ReadAll(response.Body))); length != 256<<10 {
			log.Fatal("the quiet client got ", response.Status, " over ", response.Proto)
		}
		slowest = max(slowest, time.Since(start))
		time.Sleep(100 * time.Millisecond)
	}
	lock.Lock()
	fmt.Println("the quiet client got", served, "pages, each within", slowest.Round(time.Millisecond), "and the others", results)
}
