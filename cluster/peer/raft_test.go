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

func newRaftTransport(s raft.StreamLayer) *raft.NetworkTransport {
	return raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{Stream: s, Logger: hclog.NewNullLogger(), MaxPool: 3, MaxRPCsInFlight: 1, Timeout: 10 * time.Second})
}

// A node with a valid cluster certificate must not be able to vote, lead or send snapshots under
// another node's identity.
func TestRejectsSpoofedRaftHeader(t *testing.T) {
	ca := newTestCA(t)
	members := []string{"node-1", "node-2", "node-3"}
	receiver := startTransportWith(t, ca.tlsConfig("node-1"), func(tr *Transport) {
		tr.cfg.MemberAt = func(address string) string {
			return map[string]string{"192.0.2.2:7301": "node-2", "192.0.2.3:7301": "node-3"}[address]
		}
	}, members...)
	received, stop := make(chan raft.RPC), make(chan struct{})
	defer close(stop)
	go receiver.ServeRaft(newRaftTransport, received, stop)
	sender := newRaftTransport(startTransport(t, ca.tlsConfig("node-2"), members...).RaftStreamLayer())
	defer sender.Close()
	addr := raft.ServerAddress(receiver.listener.Addr().String())

	send := map[string]func(raft.RPCHeader) error{
		"entries": func(h raft.RPCHeader) error {
			return sender.AppendEntries("node-1", addr, &raft.AppendEntriesRequest{RPCHeader: h, Term: 7}, new(raft.AppendEntriesResponse))
		},
		"a vote": func(h raft.RPCHeader) error {
			return sender.RequestVote("node-1", addr, &raft.RequestVoteRequest{RPCHeader: h, Term: 7}, new(raft.RequestVoteResponse))
		},
		"a vote before the vote": func(h raft.RPCHeader) error {
			return sender.RequestPreVote("node-1", addr, &raft.RequestPreVoteRequest{RPCHeader: h, Term: 7}, new(raft.RequestPreVoteResponse))
		},
		"a call to stand": func(h raft.RPCHeader) error {
			return sender.TimeoutNow("node-1", addr, &raft.TimeoutNowRequest{RPCHeader: h}, new(raft.TimeoutNowResponse))
		},
		"a snapshot": func(h raft.RPCHeader) error {
			return sender.InstallSnapshot("node-1", addr, &raft.InstallSnapshotRequest{RPCHeader: h, Term: 7, Size: 5}, new(raft.InstallSnapshotResponse), strings.NewReader("state"))
		},
	}
	header := func(id, address string) raft.RPCHeader {
		return raft.RPCHeader{ProtocolVersion: 3, ID: []byte(id), Addr: []byte(address)}
	}
	for name, sendRPC := range send {
		before := receiver.rejected.Load()
		for _, spoof := range []struct {
			header  raft.RPCHeader
			wantErr string
		}{
			{header("node-3", "192.0.2.2:7301"), `of node "node-3" came with the certificate of node "node-2"`},
			{header("", "192.0.2.2:7301"), `of node "" came with`},
			{header("node-2", "192.0.2.3:7301"), `the address of node "node-3"`},
		} {
			if err := sendRPC(spoof.header); err == nil || !strings.Contains(err.Error(), spoof.wantErr) {
				t.Errorf("%s as %q at %q: %v", name, spoof.header.ID, spoof.header.Addr, err)
			}
		}
		if n := receiver.rejected.Load() - before; n != 3 {
			t.Errorf("%s: %d refusals counted", name, n)
		}
		done := make(chan error, 1)
		go func() { done <- sendRPC(header("node-2", "192.0.2.2:7301")) }()
		select {
		case rpc := <-received:
			if h := rpc.Command.(raft.WithRPCHeader).GetRPCHeader(); !bytes.Equal(h.ID, []byte("node-2")) {
				t.Errorf("%s: heard of %q", name, h.ID)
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
			}[name](), nil)
			must(t, <-done)
		case err := <-done:
			t.Errorf("%s in its own name: %v", name, err)
		case <-time.After(10 * time.Second):
			t.Fatalf("%s in its own name was not heard", name)
		}
	}
}
