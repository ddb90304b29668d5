package peer

import (
	"bytes"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

func transportOver(s raft.StreamLayer) *raft.NetworkTransport {
	return raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{Stream: s, Logger: hclog.NewNullLogger(), MaxPool: 3, MaxRPCsInFlight: 1, Timeout: 10 * time.Second})
}

// A node with a certificate of the cluster cannot vote, lead or send snapshots in
// another's name.
func TestNodeCannotSpeakForAnother(t *testing.T) {
	ca := newAuthority(t)
	members := []string{"node-1", "node-2", "node-3"}
	hearing := newLinkWith(t, ca.tls("node-1"), func(l *Transport) {
		l.c.MemberAt = func(address string) string {
			return map[string]string{"192.0.2.2:7301": "node-2", "192.0.2.3:7301": "node-3"}[address]
		}
	}, members...)
	heard, stop := make(chan raft.RPC), make(chan struct{})
	defer close(stop)
	go hearing.ServeRaft(transportOver, heard, stop)
	from := transportOver(newLink(t, ca.tls("node-2"), members...).RaftStreamLayer())
	defer from.Close()
	at := raft.ServerAddress(hearing.listener.Addr().String())

	send := map[string]func(raft.RPCHeader) error{
		"entries": func(h raft.RPCHeader) error {
			return from.AppendEntries("node-1", at, &raft.AppendEntriesRequest{RPCHeader: h, Term: 7}, new(raft.AppendEntriesResponse))
		},
		"a vote": func(h raft.RPCHeader) error {
			return from.RequestVote("node-1", at, &raft.RequestVoteRequest{RPCHeader: h, Term: 7}, new(raft.RequestVoteResponse))
		},
		"a vote before the vote": func(h raft.RPCHeader) error {
			return from.RequestPreVote("node-1", at, &raft.RequestPreVoteRequest{RPCHeader: h, Term: 7}, new(raft.RequestPreVoteResponse))
		},
		"a call to stand": func(h raft.RPCHeader) error {
			return from.TimeoutNow("node-1", at, &raft.TimeoutNowRequest{RPCHeader: h}, new(raft.TimeoutNowResponse))
		},
		"a snapshot": func(h raft.RPCHeader) error {
			return from.InstallSnapshot("node-1", at, &raft.InstallSnapshotRequest{RPCHeader: h, Term: 7, Size: 5}, new(raft.InstallSnapshotResponse), strings.NewReader("state"))
		},
	}
	header := func(id, address string) raft.RPCHeader {
		return raft.RPCHeader{ProtocolVersion: 3, ID: []byte(id), Addr: []byte(address)}
	}
	for what, do := range send {
		before := hearing.refused.Load()
		for _, lie := range []struct {
			header raft.RPCHeader
			says   string
		}{
			{header("node-3", "192.0.2.2:7301"), `of node "node-3" came with the certificate of node "node-2"`},
			{header("", "192.0.2.2:7301"), `of node "" came with`},
			{header("node-2", "192.0.2.3:7301"), `the address of node "node-3"`},
		} {
			if err := do(lie.header); err == nil || !strings.Contains(err.Error(), lie.says) {
				t.Errorf("%s as %q at %q: %v", what, lie.header.ID, lie.header.Addr, err)
			}
		}
		if n := hearing.refused.Load() - before; n != 3 {
			t.Errorf("%s: %d refusals counted", what, n)
		}
		answered := make(chan error, 1)
		go func() { answered <- do(header("node-2", "192.0.2.2:7301")) }()
		select {
		case rpc := <-heard:
			if h := rpc.Command.(raft.WithRPCHeader).GetRPCHeader(); !bytes.Equal(h.ID, []byte("node-2")) {
				t.Errorf("%s: heard of %q", what, h.ID)
			}
			if rpc.Reader != nil {
				io.Copy(io.Discard, rpc.Reader)
			}
			rpc.Respond(map[string]func() any{
				"entries":                func() any { return &raft.AppendEntriesResponse{} },
				"a vote":                 func() any { return &raft.RequestVoteResponse{} },
				"a vote before the vote": func() any { return &raft.RequestPreVoteResponse{} },
				"a call to stand":        func() any { return &raft.TimeoutNowResponse{} },
				"a snapshot":             func() any { return &raft.InstallSnapshotResponse{} },
			}[what](), nil)
			must(t, <-answered)
		case err := <-answered:
			t.Errorf("%s in its own name: %v", what, err)
		case <-time.After(10 * time.Second):
			t.Fatalf("%s in its own name was not heard", what)
		}
	}
}
