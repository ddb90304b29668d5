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
	return raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream:          s,
		Logger:          hclog.NewNullLogger(),
		MaxPool:         3,
		MaxRPCsInFlight: 1,
		Timeout:         time.Minute,
	})
}

// A node with a valid cluster certificate must not be able to vote, lead or send snapshots under
// another node's identity.
func TestRejectsSpoofedRaftHeader(t *testing.T) {
	ca := newTestCA(t)
	members := []string{"node-1", "node-2", "node-3"}
	receiver := startTransport(t, ca.tlsConfig("node-1"), members...)
	received := make(chan raft.RPC)
	stop := make(chan struct{})
	defer close(stop)
	go receiver.ServeRaft(newRaftTransport, received, stop)
	sender := newRaftTransport(startTransport(t, ca.tlsConfig("node-2"), members...).RaftStreamLayer("node-2"))
	defer sender.Close()
	addr := RaftAddress("node-1", receiver.listener.Addr().String())

	send := map[string]func(raft.RPCHeader) error{
		"AppendEntries": func(h raft.RPCHeader) error {
			return sender.AppendEntries("node-1", addr,
				&raft.AppendEntriesRequest{RPCHeader: h, Term: 7}, new(raft.AppendEntriesResponse))
		},
		"RequestVote": func(h raft.RPCHeader) error {
			return sender.RequestVote("node-1", addr,
				&raft.RequestVoteRequest{RPCHeader: h, Term: 7}, new(raft.RequestVoteResponse))
		},
		"RequestPreVote": func(h raft.RPCHeader) error {
			return sender.RequestPreVote("node-1", addr,
				&raft.RequestPreVoteRequest{RPCHeader: h, Term: 7}, new(raft.RequestPreVoteResponse))
		},
		"TimeoutNow": func(h raft.RPCHeader) error {
			return sender.TimeoutNow("node-1", addr,
				&raft.TimeoutNowRequest{RPCHeader: h}, new(raft.TimeoutNowResponse))
		},
		"InstallSnapshot": func(h raft.RPCHeader) error {
			return sender.InstallSnapshot("node-1", addr, &raft.InstallSnapshotRequest{RPCHeader: h, Term: 7, Size: 5},
				new(raft.InstallSnapshotResponse), strings.NewReader("state"))
		},
	}
	header := func(id, address string) raft.RPCHeader {
		return raft.RPCHeader{ProtocolVersion: 3, ID: []byte(id), Addr: []byte(address)}
	}
	for name, sendRPC := range send {
		before := receiver.numRejections.Load()
		for _, spoof := range []struct {
			header  raft.RPCHeader
			wantErr string
		}{
			{header("node-3", "node-2@192.0.2.2:7301"),
				`from node "node-3" arrived with the certificate of node "node-2"`},
			{header("", "node-2@192.0.2.2:7301"), `from node "" arrived with`},
			{header("node-2", "node-3@192.0.2.3:7301"), `the address of node "node-3"`},
		} {
			if err := sendRPC(spoof.header); err == nil || !strings.Contains(err.Error(), spoof.wantErr) {
				t.Errorf("%s as %q at %q: error = %v, want it to contain %q",
					name, spoof.header.ID, spoof.header.Addr, err, spoof.wantErr)
			}
		}
		if n := receiver.numRejections.Load() - before; n != 3 {
			t.Errorf("%s: got %d rejections, want 3", name, n)
		}
		done := make(chan error, 1)
		go func() { done <- sendRPC(header("node-2", "node-2@192.0.2.2:7301")) }()
		select {
		case rpc := <-received:
			if h := rpc.Command.(raft.WithRPCHeader).GetRPCHeader(); !bytes.Equal(h.ID, []byte("node-2")) {
				t.Errorf("%s: sender = %q, want node-2", name, h.ID)
			}
			if rpc.Reader != nil {
				io.Copy(io.Discard, rpc.Reader)
			}
			rpc.Respond(map[string]func() any{
				"AppendEntries":   func() any { return &raft.AppendEntriesResponse{} },
				"RequestVote":     func() any { return &raft.RequestVoteResponse{} },
				"RequestPreVote":  func() any { return &raft.RequestPreVoteResponse{} },
				"TimeoutNow":      func() any { return &raft.TimeoutNowResponse{} },
				"InstallSnapshot": func() any { return &raft.InstallSnapshotResponse{} },
			}[name](), nil)
			must(t, <-done)
		case err := <-done:
			t.Errorf("%s with a valid header returned before delivery: %v", name, err)
		case <-time.After(time.Minute):
			t.Fatalf("%s with a valid header was not delivered", name)
		}
	}
}
