package node

import (
	"fmt"
	"net"
	"net/http"
	"testing"
)

func TestLeadsAsOnlyVoter(t *testing.T) {
	for _, tt := range []struct {
		name, leader, issue string
		otherVotes, want    bool
	}{
		{name: "only voter", leader: "node-1", want: true},
		{name: "another voter", leader: "node-1", otherVotes: true},
		{name: "fenced"},
		{name: "forgotten voters", leader: "node-1", issue: "history_conflict"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			dir := t.TempDir()
			l, err := net.Listen("unix", dir+"/api.sock")
			if err != nil {
				t.Fatal(err)
			}
			defer l.Close()
			go http.Serve(l, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Path == "/v1/issues" {
					fmt.Fprintf(w, `{"items":[{"code":%q}]}`, tt.issue)
					return
				}
				fmt.Fprintf(w, `{"leader_id":%q,"nodes":[{"id":"node-1","voter":true},{"id":"node-2","voter":%t}]}`, tt.leader, tt.otherVotes)
			}))
			if got := leadsAsOnlyVoter(t.Context(), "node-1", dir); got != tt.want {
				t.Errorf("leadsAsOnlyVoter() = %t, want %t", got, tt.want)
			}
		})
	}
}
