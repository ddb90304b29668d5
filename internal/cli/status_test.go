package cli

import (
	"strings"
	"testing"

	"authd/api"
)

// What wakes people comes first, and what never worked is no problem.
func TestStatusSaysHowUrgentSomethingIs(t *testing.T) {
	one := func(urgency, of string) api.Issue {
		return api.Issue{Diagnosis: api.Diagnosis{Message: "It is " + urgency + ".", Remedy: "Do it."}, Subject: of, Urgency: urgency}
	}
	st := clusterStatus{Issues: []api.Issue{one(api.UrgencyNow, "node-1"), one(api.UrgencySoon, ""), one(api.UrgencyLater, "")}}
	var b strings.Builder
	st.print(&b)
	const want = "Mail that worked fails, or will within a day:\n  node-1: It is now. Do it.\nMail works. Look at this before it fails:\n  It is soon. Do it.\n"
	if text := b.String(); !strings.HasPrefix(text, want) || !strings.HasSuffix(text, "\nNot urgent:\n  It is later. Do it.\n") {
		t.Error(text)
	}
	b.Reset()
	st.Issues = st.Issues[2:]
	if st.print(&b); !strings.HasPrefix(b.String(), "Nothing is wrong.\n") {
		t.Error(b.String())
	}
}

func TestStatusNamesABlindNodeAndSaysWhatAVoteWaitsFor(t *testing.T) {
	var said strings.Builder
	printWrong(&said, "Wrong:", []api.Issue{{Diagnosis: api.Diagnosis{Code: "no_dns", Message: "This node reaches no customer's name server."}, Subject: "node-2"}})
	if !strings.Contains(said.String(), "node-2: ") {
		t.Errorf("no node is named: %s", &said)
	}
	voter := api.Member{Voter: true, Healthy: true}
	for i, fourth := range []api.Member{{Healthy: true}, {}, voter} {
		said.Reset()
		printNodes(&said, &api.Cluster{Nodes: []api.Member{voter, voter, voter, fourth}})
		if strings.Contains(said.String(), "waits for its vote") != (i == 0) {
			t.Errorf("the fourth node is %+v: %s", fourth, &said)
		}
	}
}
