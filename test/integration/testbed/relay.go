package testbed

import (
	"encoding/binary"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"time"

	"authd/test/testnet"
)

// A Relay listens on port 53 of some addresses, and forwards DNS messages to a server. With it, a
// test can change the server behind an address at once, and count the queries that arrive there.
type Relay struct {
	backend atomic.Pointer[string]
	observe func(message []byte) // called for each query
}

// Forward makes the relay forward further queries to the server at backend (host:port).
func (r *Relay) Forward(backend string) { r.backend.Store(&backend) }

// StartRelay starts a relay on UDP and TCP port 53 of each address.
func StartRelay(l *testnet.Lab, backend string, addresses ...string) *Relay {
	l.Helper()
	return startRelay(l, func([]byte) {}, backend, addresses...)
}

func startRelay(l *testnet.Lab, observe func([]byte), backend string, addresses ...string) *Relay {
	l.Helper()
	r := &Relay{observe: observe}
	r.Forward(backend)
	for _, address := range addresses {
		if strings.Contains(address, ":") {
			// Unlike IPv4 addresses, each IPv6 address must be assigned to lo explicitly.
			l.Run("ip", "-6", "addr", "replace", address+"/128", "dev", "lo", "nodad")
		}
		addr := net.JoinHostPort(address, "53")
		pc, err := net.ListenPacket("udp", addr)
		if err != nil {
			l.Fatalf("start relay: %v", err)
		}
		ln, err := net.Listen("tcp", addr)
		if err != nil {
			l.Fatalf("start relay: %v", err)
		}
		l.Cleanup(func() { pc.Close(); ln.Close() })
		go r.serveUDP(pc)
		go r.serveTCP(ln)
	}
	return r
}

func (r *Relay) serveUDP(pc net.PacketConn) {
	buf := make([]byte, 65535)
	for {
		n, from, err := pc.ReadFrom(buf)
		if err != nil {
			return
		}
		message := append([]byte(nil), buf[:n]...)
		r.observe(message)
		go func() {
			c, err := net.Dial("udp", *r.backend.Load())
			if err != nil {
				return
			}
			defer c.Close()
			c.SetDeadline(time.Now().Add(QueryTimeout))
			c.Write(message)
			reply := make([]byte, 65535)
			if n, err := c.Read(reply); err == nil {
				pc.WriteTo(reply[:n], from)
			}
		}()
	}
}

func (r *Relay) serveTCP(ln net.Listener) {
	for {
		c, err := ln.Accept()
		if err != nil {
			return
		}
		go func() {
			defer c.Close()
			upstream, err := net.Dial("tcp", *r.backend.Load())
			if err != nil {
				return
			}
			defer upstream.Close()
			go io.Copy(c, upstream)
			for {
				lengthPrefix := make([]byte, 2)
				if _, err := io.ReadFull(c, lengthPrefix); err != nil {
					return
				}
				message := make([]byte, binary.BigEndian.Uint16(lengthPrefix))
				if _, err := io.ReadFull(c, message); err != nil {
					return
				}
				r.observe(message)
				if _, err := upstream.Write(append(lengthPrefix, message...)); err != nil {
					return
				}
			}
		}()
	}
}
