//go:build linux

package main

import (
	"net"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/miekg/dns"
)

func TestLatenciesOfStalledServer(t *testing.T) {
	// The server answers only the first query, and only after it has read many more.
	const numAwaited = 3 * numPacedSockets
	conn := must(net.ListenUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)}))
	defer conn.Close()
	check(conn.SetDeadline(time.Now().Add(time.Minute)))
	s := server{address: strconv.Itoa(conn.LocalAddr().(*net.UDPAddr).Port)}
	var query dns.Msg
	var stall time.Duration
	began := time.Now()
	latencies := queryDuring(s, []string{missingPrefix + "a.test TXT"}, func() {
		buf := make([]byte, dns.MinMsgSize)
		n, client, err := conn.ReadFrom(buf)
		check(err)
		received := time.Now()
		check(query.Unpack(buf[:n]))
		for range numAwaited {
			must(conn.Read(buf))
		}
		reply := new(dns.Msg).SetRcode(&query, dns.RcodeNameError)
		reply.Authoritative = true
		stall = time.Since(received)
		must(conn.WriteTo(must(reply.Pack()), client))
	})
	limit := time.Since(began) - maxLatency/2 // most of the wait for the other replies must not count
	i := int(query.Id)
	if got := latencies[i]; got < min(stall, maxLatency) || got > limit {
		t.Errorf("latency of the answered query = %v, want %v to %v", got, stall, limit)
	}
	if lost := slices.Delete(latencies, i, i+1); len(lost) < numAwaited || slices.Min(lost) != maxLatency {
		t.Errorf("other latencies = %v, want only %v, at least %d times", lost, maxLatency, numAwaited)
	}
}
