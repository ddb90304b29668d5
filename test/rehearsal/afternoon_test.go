package rehearsal

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"

	"authd/api"
	"authd/test/guidetest"
	"authd/test/integration/testbed"
)

// This file has the ordinary afternoon of [TestRehearsal], in which the operator follows three
// sequences of docs/how-to/everyday-changes.md side by side.

const (
	// The guide's mail servers send from these addresses.
	sharedAddress, dedicatedAddress = "192.0.2.25", "203.0.113.25"

	// All mail leaves from sharedAddress at first, and from these two in the end. The guide's
	// dedicated address is in the network of the silent name servers, so movedAddress replaces it.
	replacementAddress, movedAddress = "192.0.2.26", "198.51.100.25"

	linkAddress   = "192.0.2.80"
	ownBounceHost = "bounces.p-dns.test"

	queueStep = "Wait until _ has delivered its queue"
)

func sendingAddresses() []string { return []string{sharedAddress, replacementAddress, movedAddress} }

// An afternoon is the operator's progress in the guide. Only the test's goroutine uses it.
type afternoon struct {
	*rehearsal
	sequences [][]guidetest.Step // the steps that are left
	waitEnd   time.Time          // of the waits that have begun, on the nodes' clocks

	moved  []*customer // go to another pool
	linked []*customer // add the CNAME for links, which the others in that mode never do
	// The sample sends after each step, so that no step falls between two rounds of mail.
	sample []*customer
}

// prepareAfternoon sets up the platform with which the guide begins, but without a host for links.
func (r *rehearsal) prepareAfternoon() *afternoon {
	r.Helper()
	guide := guidetest.Read(r.T, "../..", dedicatedAddress, movedAddress)
	r.CLI("pool", "set", "default", "--spf", "ip4:"+sharedAddress, "--tracking", "", "--wait")
	for _, args := range guide.Preparations() {
		r.CLI(append(args, "--wait")...)
	}

	// Regular and new customers alternate between CNAMEs and delegation.
	candidates := slices.Concat(r.regulars[:2], r.signUps[:min(len(r.signUps), *rehearsalMoves/5)], r.migrated)
	a := &afternoon{
		rehearsal: r,
		moved:     candidates[:min(len(candidates), *rehearsalMoves)],
		linked:    []*customer{r.regulars[0], r.regulars[2]},
		sample:    r.regulars[:4],
	}
	// The guide's new pool has the link host, but not the replacement address. In this order, it has
	// all that the default pool has at the time of the move.
	for _, heading := range []string{
		"Turn on link tracking", "Give a customer a dedicated address", "Send from a new address",
	} {
		steps := guide.Steps(heading)
		if steps == nil {
			r.Fatalf("the guide has no steps for %q", heading)
		}
		a.sequences = append(a.sequences, steps)
	}
	return a
}

// begin follows each sequence until it must wait for caches.
func (a *afternoon) begin() {
	a.Helper()
	a.sendSample() // the receiver caches the old records at the worst time
	a.followSequences()
}

// finish sits out the waits for caches, and follows the sequences to their ends.
func (a *afternoon) finish() {
	a.Helper()
	for slices.ContainsFunc(a.sequences, func(steps []guidetest.Step) bool { return len(steps) > 0 }) {
		a.waitUntil(a.waitEnd)
		a.followSequences()
	}
}

// followSequences follows each sequence until a wait has begun, or a queue cannot become empty
// because another sequence still sends mail there.
func (a *afternoon) followSequences() {
	a.Helper()
	numSteps := 0
	for i, steps := range a.sequences {
		for _, step := range steps {
			if step.Action == queueStep && slices.Contains(
				[]string{a.sendingAddress("default"), a.sendingAddress("dedicated")}, step.Names[0]) {
				break
			}
			numSteps++
			a.sequences[i] = a.sequences[i][1:]
			a.beginPhase("The guide says: %s", strings.Split(step.Text, "**")[1])
			if step.Action == "Wait" {
				if end := a.now().Add(step.Wait); end.After(a.waitEnd) {
					a.waitEnd = end
				}
				break
			}
			a.followStep(step)
			a.sendSample()
		}
	}
	if numSteps == 0 {
		a.Fatalf("the guide waits for the queue of an address that still gets mail: %+v", a.sequences)
	}
}

func (a *afternoon) followStep(step guidetest.Step) {
	a.Helper()
	switch step.Action {
	case "Start your web server at _":
		// Links are only looked up.
	case "Have the customer add the records of _":
		for _, c := range a.linked {
			var d api.Domain
			a.Request(1, "GET", "/v1/domains/"+c.domain.ID, nil, &d)
			if err := a.editZone(c.zone, c.zoneWith(d.Records)); err != nil {
				a.Fatal(err)
			}
			if err := a.retry(func() error {
				d, _ = a.verify("check a verified domain", c.domain.ID)
				if !slices.ContainsFunc(d.Records, func(r api.Record) bool {
					return r.Purpose == api.PurposeTracking && r.Status == api.RecordFound
				}) {
					return fmt.Errorf("check of %s found no record for links: %+v", c.zone, d.Records)
				}
				return nil
			}); err != nil {
				a.fail(changesMissed, "%v", err)
			}
		}
	case "Move the customer":
		for _, c := range a.moved {
			a.runCommands(step, map[string]string{"shop": c.tenant, "shop.example": cmp.Or(c.domain.Name, c.zone)})
			a.add(customersMoved, "")
		}
	case "Send the mail of _ through _":
		a.mu.Lock()
		defer a.mu.Unlock()
		a.addressOfPool[step.Names[0]] = step.Names[1]
	case queueStep:
		a.mailGate.Lock() // the addresses share their queues
		defer a.mailGate.Unlock()
		a.mailServer.WaitForEmptyQueue()
	default:
		a.runCommands(step, nil)
	}
}

// runCommands runs the commands of a step, with some arguments replaced. It confirms each change as
// a script does, but allows only the warnings that the step names.
func (a *afternoon) runCommands(step guidetest.Step, replacements map[string]string) {
	a.Helper()
	if len(step.Commands) == 0 {
		a.Fatalf("unknown step %q", step.Text)
	}
	for _, command := range step.Commands {
		var args []string
		for _, arg := range command {
			args = append(args, cmp.Or(replacements[arg], arg))
		}
		if !a.request("follow the guide", func(context.Context) error {
			out, err := a.TryCLI(1, args...)
			if err != nil {
				return fmt.Errorf("authd %q: %w\n%s", args, err, out)
			}
			for line := range strings.Lines(out) {
				warning, ok := strings.CutPrefix(line, "warning: ")
				code, _, _ := strings.Cut(warning, ":")
				if ok && !strings.Contains(step.Text, "`"+code+"`") {
					a.fail(warningsUnexpected, "authd %q: %s", args, warning)
				}
			}
			return nil
		}) {
			a.FailNow()
		}
	}
}

// sendSample sends from each customer of the sample, and once more with the platform's own bounce
// host, which authd can make the application use at any time.
func (a *afternoon) sendSample() {
	var wg sync.WaitGroup
	for _, c := range a.sample {
		for _, route := range []mailRoute{{}, {usesOwnBounceHost: true}} {
			wg.Go(func() { a.send(a.newMessage(c), route) })
		}
	}
	wg.Wait()
}

// checkResult checks that each customer's last message shows all three changes.
func (a *afternoon) checkResult() {
	a.Helper()
	for _, c := range a.senders() {
		last := a.lastDelivery(c)
		wantAddress := replacementAddress
		if slices.Contains(a.moved, c) {
			wantAddress = movedAddress
		}
		wantLinks := c.domain.Mode == api.ModeDelegated || slices.Contains(a.linked, c)
		switch {
		case last.address != wantAddress:
			a.fail(changesMissed, "%s sends from %s, want %s", c.zone, last.address, wantAddress)
		case last.answer.ReturnPathDomain == nil:
			a.fail(changesMissed, "%s has no bounce host", c.zone)
		case (last.answer.TrackingDomain != nil) != wantLinks:
			a.fail(changesMissed, "%s has a link host = %t, want %t", c.zone, !wantLinks, wantLinks)
		case wantLinks:
			a.Eventually(testbed.Timeout, "the link host of "+c.zone, func() error {
				reply, err := testbed.Query("udp", testbed.ResolverAddress, *last.answer.TrackingDomain, dns.TypeA)
				isWebServer := func(rr dns.RR) bool { return dns.Field(rr, 1) == linkAddress }
				if err == nil && !slices.ContainsFunc(reply.Answer, isWebServer) {
					return fmt.Errorf("the answer is %v, want %s", reply.Answer, linkAddress)
				}
				return err
			})
			a.add(customersWithLinks, "")
		}
	}
}
