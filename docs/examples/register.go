package main

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"
)

func call(method, id, body, query string, limit time.Duration) {
	client := http.Client{Timeout: limit + time.Second}
	for _, gateway := range strings.Split(cmp.Or(os.Getenv("GATEWAY"), "http://127.0.0.1:9081"), ",") {
		url := fmt.Sprintf("%s/v1/services/orders/endpoints/%s%s", gateway, id, query)
		request, err := http.NewRequest(method, url, strings.NewReader(body))
		if err != nil {
			log.Fatal(err)
		}
		request.Header.Set("Content-Type", "application/json")
		request.Header.Set("Authorization", "Bearer "+os.Getenv("TOKEN"))
		request.Header.Set("Raftgate-Timeout", limit.String())
		response, err := client.Do(request)
		if err != nil {
			log.Print(err)
			continue
		}
		text, _ := io.ReadAll(response.Body)
		response.Body.Close()
		var result struct{ Drain *struct{ State string } }
		if json.Unmarshal(text, &result) == nil && result.Drain != nil {
			log.Print("drain: ", result.Drain.State)
		}
		if response.StatusCode < 300 && !strings.Contains(string(text), `"confirmed":false`) {
			return
		}
		log.Print(method, " ", url, ": ", response.Status, " ", string(text))
	}
}

func main() {
	listener, err := net.Listen("tcp", cmp.Or(os.Getenv("HOST"), "127.0.0.1")+":"+os.Getenv("PORT"))
	if err != nil {
		log.Fatal(err)
	}
	address := listener.Addr().String()
	server := http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { fmt.Fprintln(w, "hello") })}
	go server.Serve(listener)

	stop, _ := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	for stop.Err() == nil {
		call("PUT", address, fmt.Sprintf(`{"address": %q, "ttl": "30s"}`, address), "", 4*time.Second)
		select {
		case <-stop.Done():
		case <-time.After(10 * time.Second):
		}
	}
	call("DELETE", address, "", "?wait=drained&grace=10s", 25*time.Second)
	server.Shutdown(context.Background())
}
