package apiserver_test

import (
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"testing"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver/servertest"
	"authd/state/nodes"
	"authd/state/platform"
)

// expandAddresses splits a list in which a digit stands for an address from 192.0.2.10 on.
func expandAddresses(list string) []string {
	return strings.Fields(regexp.MustCompile(`(^| |-)(\d)\b`).ReplaceAllString(list, "${1}192.0.2.1$2"))
}

// An addressEnv is a cluster whose operator reads the commands in the status.
type addressEnv struct{ *servertest.Env }

// newAddressEnv takes lists for [expandAddresses]. A node with a minus sign is down.
func newAddressEnv(t *testing.T, members, ns1, ns2 string) addressEnv {
	env := addressEnv{servertest.New(t)}
	env.SetDNSVerification(true)
	env.Members = nil
	for i, node := range expandAddresses(members) {
		host, isDown := strings.CutPrefix(node, "-")
		m := cluster.Member{ID: fmt.Sprint("node-", i+11), Address: net.JoinHostPort(host, "7301"), Voter: true}
		env.Members = append(env.Members, cluster.MemberStatus{Member: m})
		env.setRunning(i, !isDown)
	}
	env.setAddresses("ns1 " + ns1)
	env.setAddresses("ns2 " + ns2)
	return env
}

func (env addressEnv) setRunning(i int, isRunning bool) {
	env.Members[i].Healthy = isRunning
	env.Members[i].ServingDNS = isRunning
	env.Members[i].Issues = nil
	if !isRunning { // as the leader reports it
		env.Members[i].Issues = []cluster.Issue{{Kind: api.IssueNodeDown, Message: "it is unreachable", Since: 1}}
	}
}

// setAddresses does what "authd nameserver set" does with args.
func (env addressEnv) setAddresses(args string) {
	list := expandAddresses(args)
	env.MustDo(http.StatusOK, "PATCH", "/v1/nameservers/"+list[0], `{"addresses":["`+strings.Join(list[1:], `","`)+`"]}`)
}

// addresses returns the addresses of ns1 and ns2.
func (env addressEnv) addresses() (list [2]string) {
	for i := range list {
		resp := env.MustDo(http.StatusOK, "GET", fmt.Sprint("/v1/nameservers/ns", i+1), "")
		list[i] = strings.Join(servertest.Decode[api.NameServer](env, resp).Addresses, " ")
	}
	return list
}

// suggestions returns the arguments of each "authd nameserver set" that the status quotes.
func (env addressEnv) suggestions() (list []string) {
	for _, i := range servertest.Decode[api.Status](env, env.MustDo(http.StatusOK, "GET", "/v1/status", "")).Issues {
		for _, match := range regexp.MustCompile(`"authd nameserver set ([^"]*)"`).FindAllStringSubmatch(i.Message, -1) {
			list = append(list, match[1])
		}
	}
	return slices.Compact(list)
}

// recordPublishedNodes does what the leader does. The nodes with the given indexes are withdrawn.
func (env addressEnv) recordPublishedNodes(withdrawn ...int) {
	var c platform.RecordPublishedNodes
	for i, m := range env.Members {
		n := platform.PublishedNode{ID: m.ID, Addresses: []netip.Addr{m.PeerIP()}, Withdrawn: slices.Contains(withdrawn, i)}
		c.Nodes = append(c.Nodes, n)
	}
	env.MustApply(c)
}

func TestStatusLeavesWithdrawalToTheLeader(t *testing.T) {
	for _, tt := range []struct {
		name, nodes, ns2 string
		withdrawn        []int
		isDeleted        bool // the last node
		text, command    string
	}{
		{"first minute", "1 2 -3", "2 3", nil, false, "authd withdraws 192.0.2.13 by itself", ""},
		{"withdrawn", "1 2 -3", "2 3", []int{2}, false, "authd has withdrawn 192.0.2.13 until", ""},
		{"recovering", "1 2 3", "2 3", []int{2}, false, `"withdrawable_addresses":["192.0.2.13"],"withdrawn":true`, ""},
		{"deleted", "1 2 -3", "2 3", []int{2}, true, "still have 192.0.2.13 of the deleted node-13", ""},
		{"two published nodes", "1 -2 3", "2", nil, false, "Receivers wait", "ns2 1"},
		{"second failure", "1 -2 -3 4 5", "2 3", []int{2}, false, "Receivers wait", "ns2 1"},
	} {
		env := newAddressEnv(t, tt.nodes, "1", tt.ns2)
		env.recordPublishedNodes(tt.withdrawn...)
		if tt.isDeleted {
			env.Members = env.Members[:len(env.Members)-1]
		}
		if got := env.MustDo(http.StatusOK, "GET", "/v1/status", "").Body.String(); !strings.Contains(got, tt.text) {
			t.Errorf("%s: status = %s, want %q in it", tt.name, got, tt.text)
		}
		if got, want := strings.Join(env.suggestions(), ", "), strings.Join(expandAddresses(tt.command), " "); got != want {
			t.Errorf("%s: the status suggests %q, want %q", tt.name, got, want)
		}
	}
}

// The tests below have no record of the published nodes, as before storage version 5, so the leader
// can withdraw none.

func TestStatusSuggestsNameServerAddresses(t *testing.T) {
	for _, tt := range []struct{ name, nodes, ns1, ns2, want string }{
		{"third node", "1 2 3", "1", "2", "ns2 2 3"},
		{"complete", "1 2 3", "1", "2 3", ""},
		{"first is down", "-1 2 3", "1", "2 3", "ns1 3"},
		{"first is withdrawn", "-1 2 3", "3", "2 3", ""},
		{"first is back", "1 2 3", "3", "2 3", "ns1 1"},
		{"its stand-in is down", "1 2 -3", "3", "2 3", "ns1 2, ns2 2"},
		{"second is down", "1 -2 3", "1", "2 3", "ns2 3"},
		{"second is down, third unpublished", "1 -2 3", "1", "2", "ns2 1"},
		{"first is back, third unpublished", "1 2 3", "2", "2", "ns1 1"},
		{"second is back, third unpublished", "1 2 3", "1", "1", "ns2 2"},
		{"unpublished node is down", "1 2 -3", "1", "2", ""},
		{"a node has moved", "1 2 3 5", "1", "3 5", ""},
		{"a node has moved, third unpublished", "1 2 3 5", "1", "5", ""},
		{"an outage during a move", "1 2 -3 5", "1", "5", ""},
		{"a lost node is replaced and deleted", "1 3 5", "1", "3", "ns2 3 5"},
		{"the only node has moved", "1 4", "4", "4", ""},
		{"five nodes", "1 2 3 4 5", "1", "2 3", ""},
		{"two of five are down", "1 -2 -3 4 5", "1", "2 3", "ns2 1"},
		{"private network", "-10.0.0.1 10.0.0.2 10.0.0.3", "1", "2", ""},
		{"private third node", "1 2 10.0.0.3", "1", "2", ""},
		{"host name", "1 2 c.example", "1", "2", ""},
		{"shared router", "-1 1 2", "1", "2", ""},
		{"anycast", "1 2 3", "9", "2", ""},
		{"IPv6 is kept", "1 2 3", "1", "2 2001:db8::2", "ns2 2 2001:db8::2 3"},
		{"IPv6 of an unknown node", "1 -2 3", "1", "2 3 2001:db8::2", "ns2 ADDRESSES-OF-OTHER-NODES"},
	} {
		got := newAddressEnv(t, tt.nodes, tt.ns1, tt.ns2).suggestions()
		if want := strings.Join(expandAddresses(tt.want), " "); strings.Join(got, ", ") != want {
			t.Errorf("%s: the status suggests %q, want %q", tt.name, got, want)
		}
	}
}

// A follower that misses a node may have lost only its own link to it.
func TestOnlyTheLeadersReportWithdrawsANode(t *testing.T) {
	env := newAddressEnv(t, "1 2 -3", "1", "2 3")
	env.Members[2].Issues = nil
	if got := env.suggestions(); len(got) > 0 {
		t.Errorf("the status suggests %q, want nothing", got)
	}
}

// A fenced node may still answer queries, and a healthy one may have no DNS listener. Neither can
// stand in for a dead node.
func TestOnlyAWorkingNodeStandsIn(t *testing.T) {
	for name, breakNode := range map[string]func(*cluster.MemberStatus){
		"is fenced":          func(m *cluster.MemberStatus) { m.Fenced, m.Healthy = true, false },
		"does not serve DNS": func(m *cluster.MemberStatus) { m.ServingDNS = false },
	} {
		env := newAddressEnv(t, "-1 2 3 4 5", "1", "2 3")
		breakNode(&env.Members[2])
		if got, want := env.suggestions(), []string{"ns1 192.0.2.12"}; !slices.Equal(got, want) {
			t.Errorf("if the third node %s, the status suggests %q, want %q", name, got, want)
		}
	}
}

// Without a leader, the command would fail. A node stays marked down even then.
func TestNoWithdrawalWithoutLeader(t *testing.T) {
	env := newAddressEnv(t, "1 2 -3", "1", "2 3")
	env.MustApply(nodes.MarkDown{Node: "node-13", Down: true})
	env.NodeCondition.NoLeader = true
	if got := env.suggestions(); len(got) > 0 {
		t.Errorf("the status suggests %q, want nothing", got)
	}
}

// The registrar may keep its glue during an outage, so the two commands must cancel out exactly.
func TestPublishingUndoesWithdrawal(t *testing.T) {
	for _, layout := range [][2]string{
		{"1", "2 3"}, // as in the guide
		{"3", "1 2"}, // after the first node was replaced
		{"1", "2"},   // the third node is not published
	} {
		published := expandAddresses(layout[0] + " " + layout[1])
		for i, dead := range expandAddresses("1 2 3")[:len(published)] {
			env := newAddressEnv(t, "1 2 3", layout[0], layout[1])
			obey := func() {
				t.Helper()
				commands := env.suggestions()
				if len(commands) == 0 {
					t.Fatalf("%q, %s fails: the status suggests nothing for %q", layout, dead, env.addresses())
				}
				env.setAddresses(commands[0])
			}
			before := env.addresses()

			env.setRunning(i, false)
			obey()
			during := env.addresses()
			got := slices.Compact(slices.Sorted(strings.FieldsSeq(during[0] + " " + during[1])))
			want := slices.DeleteFunc(slices.Sorted(slices.Values(published)), func(a string) bool { return a == dead })
			if !slices.Equal(got, want) {
				t.Errorf("%q, %s fails: the name servers have %q, want %q", layout, dead, got, want)
			}

			env.setRunning(i, true)
			obey()
			if after := env.addresses(); after != before {
				t.Errorf("%q, %s is back: the name servers have %q, want %q", layout, dead, after, before)
			}
		}
	}
}

// A node that is marked down may lack keys, even if it runs.
func TestStatusSaysThatMarkKeepsAddressWithdrawn(t *testing.T) {
	env := newAddressEnv(t, "1 2 3", "1", "2 3")
	env.MustApply(nodes.MarkDown{Node: "node-13", Down: true})
	env.recordPublishedNodes(2)
	const want = "withdrawn 192.0.2.13 until the node is no longer marked down"
	if got := env.MustDo(http.StatusOK, "GET", "/v1/status", "").Body.String(); !strings.Contains(got, want) {
		t.Errorf("status = %s, want %q in it", got, want)
	}
}

func TestNodeThatIsMarkedDownIsNotPublished(t *testing.T) {
	env := newAddressEnv(t, "1 2 -3", "1", "2 3")
	env.MustApply(nodes.MarkDown{Node: "node-13", Down: true})
	if got, want := env.suggestions(), []string{"ns2 192.0.2.12"}; !slices.Equal(got, want) {
		t.Errorf("while the node is off, the status suggests %q, want %q", got, want)
	}
	env.setAddresses("ns2 2")
	env.setRunning(2, true)
	if got := env.suggestions(); len(got) > 0 {
		t.Errorf("while the node runs, the status suggests %q, want nothing", got)
	}
	env.MustApply(nodes.MarkDown{Node: "node-13"})
	if got := env.MustDo(http.StatusOK, "GET", "/v1/status", "").Body.String(); !strings.Contains(got, "ports 53, 443 and 8301") {
		t.Errorf("status after the mark was removed = %s, want a step that names the ports", got)
	}
}
