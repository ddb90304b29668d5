package rehearsal

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sync/errgroup"

	"authd/api"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// The defaults select the short form of [TestRehearsal]. The Makefile has those of the full form.
var (
	rehearsalRelease     = flag.String("rehearsal.release", "", "rehearse with this release `program`, in real time")
	rehearsalTimed       = flag.Bool("rehearsal.timed", false, "fail if a wait exceeds its goal")
	rehearsalCustomers   = flag.Int("rehearsal.customers", 50, "number of customers to migrate")
	rehearsalSignUps     = flag.Int("rehearsal.signups", 30, "number of customers who sign up")
	rehearsalConnections = flag.Int("rehearsal.connections", 10, "number of connections over which they sign up")
	rehearsalHostile     = flag.Int("rehearsal.hostile", 20, "number of hostile accounts")
	rehearsalMoves       = flag.Int("rehearsal.moves", 10, "number of customers who move to another pool")
	rehearsalRate        = flag.Int("rehearsal.rate", 4, "messages per second")
)

// TestRehearsal plays a platform's first day, with nothing switched off. dkimpy and pyspf verify
// each message through a caching resolver, and the application keeps its own record of requests and
// events. The test ends with a table, whether it passes or not.
//
// "make rehearsal" runs it with a release build, which must sit out every wait. By default, it uses
// the lab build, and [rehearsal.skip] advances the clock. The two forms differ in nothing else.
func TestRehearsal(t *testing.T) {
	testnet.RequirePrograms(t, "/usr/lib/python3/dist-packages/spf.py")
	testbed.RequireMailServers(t)
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	r := startRehearsal(l)
	afternoon := r.prepareAfternoon()

	r.beginPhase("A few customers have been here since yesterday. From now on, mail flows.")
	for _, c := range r.regulars {
		if r.addCustomer(r.app, c) {
			r.background.Go(func() { r.setUpDomain(c) })
		}
	}
	r.background.Wait()
	if t.Failed() {
		return
	}
	r.background.Go(r.sendMail)
	r.background.Go(r.pressCheckNow)

	r.beginPhase("%d hostile accounts arrive, and stay all day.", len(r.hostile))
	r.startHostileAccounts()

	r.beginPhase("The operator imports %d customers.", len(r.migrated))
	migrationStart := r.now()
	targets := r.importCustomers()
	importedAt := time.Now()

	r.beginPhase("While their DNS is checked, %d new customers sign up.", len(r.signUps))
	r.signUpAll()
	r.waitForSignUps(len(r.signUps) / 3)
	r.stopAndRestart(r.WaitForLeader(1, 2, 3), syscall.SIGKILL)
	r.waitForSignUps(len(r.signUps) * 2 / 3)
	for node := 1; node <= testbed.NumNodes; node++ {
		r.stopAndRestart(node, syscall.SIGTERM)
	}
	r.waitForSignUps(len(r.signUps))
	r.await("the first check", r.migrated, 0, time.Minute, func(_ *customer, d *api.Domain) bool {
		return !d.HasProblem("not_checked_yet") && !d.HasProblem("check_delayed")
	})
	r.recordDuration(timeToCheckImport, time.Since(importedAt))

	r.beginPhase("The operator switches the mail servers, and then the names.")
	r.isMailServerSwitched.Store(true)
	r.switchNames(targets)
	r.beginPhase("The names are switched, and authd adds standby keys.")
	r.await("a standby key", r.rotatable(), time.Hour, 5*time.Minute, func(_ *customer, d *api.Domain) bool {
		return selectorIn(d, api.KeyStandby) != ""
	})
	r.recordDuration(timeToMigrate, r.now().Sub(migrationStart))

	r.beginPhase("A thief takes the mail server's token, and forges mail from every customer.")
	forgeries := r.stealKeys()
	theftStart := r.now()
	r.revokeStolenToken()

	// The new keys and the new addresses must both wait an hour for caches, and share that hour.
	r.beginPhase("Meanwhile, the operator turns on links, replaces the address, and moves %d customers.",
		len(afternoon.moved))
	afternoon.begin()
	r.waitForMailRound() // the stolen keys sign until receivers can see their successors
	afternoon.finish()

	r.beginPhase("The operator waits for the theft to end.")
	r.replaceStolenKeys(forgeries, theftStart)
	r.recordDuration(timeToEndTheft, r.now().Sub(theftStart))
	r.checkForgeriesFail(forgeries)

	r.beginPhase("The day ends with one more message from every customer.")
	r.waitForMailRound()
	r.await("the last events", r.senders(), 0, 0, func(c *customer, d *api.Domain) bool {
		return r.hasAllEvents(c) && d.CanSend && d.NeedsRepair == c.hasPastedKey
	})
	afternoon.checkResult()
	r.recordDuration(timeToRehearse, time.Since(r.scorecard.start))
	r.mailGate.Lock() // wait for the messages in transit
	r.cancel()
	r.mailGate.Unlock()
}

// importCustomers follows steps 1 and 2 of docs/how-to/migrate.md.
// It returns the targets for step 4.
func (r *rehearsal) importCustomers() []api.RecordToChange {
	r.Helper()
	var list strings.Builder
	list.WriteString("tenant,domain,mode,cname_targets,key_file,selector\n")
	for _, c := range r.migrated {
		targets := fmt.Sprintf("mk1=%s;mk2=%s", c.oldTarget("mk1"), c.oldTarget("mk2"))
		if c.hasPastedKey {
			targets = ""
		}
		fmt.Fprintf(&list, "%s,%s,cname,%s,%s,mk1\n", c.tenant, c.zone, targets, c.oldKeyFile)
	}
	file := r.WriteFile("import.csv", list.String())
	if out, err := r.TryCLI(1, "domain", "import", file, "--dry-run"); err != nil {
		r.Fatalf("authd domain import --dry-run: %v\n%.2000s", err, out)
	}
	r.logf("The dry run has found no error.")
	out, err := r.TryCLI(1, "domain", "import", file, "-o", "json")
	var report struct {
		Targets []api.RecordToChange `json:"records_to_change"`
	}
	if err == nil {
		err = json.NewDecoder(strings.NewReader(out[max(0, strings.Index(out, "{")):])).Decode(&report)
	}
	if err != nil {
		r.Fatalf("authd domain import: %v\n%.2000s", err, out)
	}
	return report.Targets
}

// switchNames follows step 4 of the guide: the old names become CNAMEs to authd, and a check of each
// domain must then find both DKIM records.
func (r *rehearsal) switchNames(targets []api.RecordToChange) {
	r.Helper()
	var records strings.Builder
	for _, t := range targets {
		fmt.Fprintf(&records, "%s %d CNAME %s\n", dns.Fqdn(t.OldValue), oldRecordTTL, dns.Fqdn(t.NewValue))
	}
	if err := r.editZone(oldZone, hostedZone(1)+records.String()); err != nil {
		r.Fatal(err)
	}
	r.waitUntil(r.now().Add(oldRecordTTL * time.Second)) // the old records expire from caches

	domains := r.listDomains()
	g, ctx := errgroup.WithContext(r.ctx)
	g.SetLimit(8)
	for _, c := range r.migrated {
		if c.hasPastedKey || ctx.Err() != nil {
			continue
		}
		g.Go(func() error {
			return r.retry(func() error {
				d, _ := r.verify("verify a migrated domain", domains[c.tenant].ID)
				found := slices.DeleteFunc(d.Records, func(r api.Record) bool {
					return r.Purpose != api.PurposeDKIM || r.Status != api.RecordFound
				})
				if len(found) != 2 {
					return fmt.Errorf("check of %s found %d DKIM records, want 2: %+v", c.zone, len(found), d.Problems)
				}
				return nil
			})
		})
	}
	if err := g.Wait(); err != nil {
		r.Fatal(err)
	}
}

// stopAndRestart stops a node with a signal, starts it again once the others have a leader, and
// waits until it is ready, as docs/how-to/upgrade.md says.
func (r *rehearsal) stopAndRestart(node int, s syscall.Signal) {
	r.Helper()
	r.beginPhase("Node %d is %s, and restarts.", node, s)
	r.recordNodeStop()
	r.Nodes[node].SignalAndWait(s)
	r.Eventually(testbed.Timeout, "another leader", func() error {
		if r.WaitForLeader(1+node%testbed.NumNodes) == node {
			return errors.New("the stopped node still counts as the leader")
		}
		return nil
	})
	r.StartNode(node)
	r.Request(node, "GET", "/ready", nil, nil)
	r.WaitForReplication(1, 2, 3)
	r.beginPhase("Node %d is ready again.", node)
}

const forgedMessageID = "<forged@thief.example>"

// A forgery is a message that the thief has signed with a customer's key.
type forgery struct {
	message  []byte
	selector string
	// keyName is the name at which receivers find the key after all CNAMEs, and keyRecord is its text.
	keyName, keyRecord string
}

// stealKeys fetches every customer's key with the mail server's token, and forges mail that verifies.
func (r *rehearsal) stealKeys() map[*customer]forgery {
	r.Helper()
	token, err := os.ReadFile(r.mailServer.Path("/etc/authd-dns-agent/token"))
	if err != nil {
		r.Fatal(err)
	}
	thief := *r.Cluster
	thief.Token = string(token)
	forgeries := map[*customer]forgery{}
	for _, c := range r.senders() {
		key := thief.SigningKeys(1, c.zone)[0]
		f := forgery{selector: key.Selector}
		if f.message, err = testbed.Sign(key, c.compose(forgedMessageID)); err == nil {
			_, err = r.dkimpy.Verify(f.message)
		}
		if err != nil {
			r.Fatalf("forge mail from %s: %v", c.zone, err)
		}
		r.Eventually(testbed.Timeout, "the key record of "+c.zone, func() error {
			reply, err := testbed.Query("udp", testbed.ResolverAddress,
				key.Selector+"._domainkey."+key.Domain, dns.TypeTXT)
			for i := 0; err == nil && i < len(reply.Answer); i++ {
				if txt, ok := reply.Answer[i].(*dns.TXT); ok {
					f.keyName, f.keyRecord = txt.Hdr.Name, strings.Join(txt.Txt, "")
					return nil
				}
			}
			return fmt.Errorf("no TXT record in %v (error %v)", reply, err)
		})
		forgeries[c] = f
	}
	return forgeries
}

// revokeStolenToken follows "A key was stolen" in docs/how-to/theft.md. Mail must be deferred until
// the mail server has a new token.
func (r *rehearsal) revokeStolenToken() {
	r.Helper()
	r.beginPhase("The operator revokes the token as stolen.")
	r.isTheftReported.Store(true)
	deferred := r.numMilterDeferrals.Load()
	if !r.request("revoke the token", func(ctx context.Context) error {
		_, err := r.admin.RevokeCompromisedToken(ctx, r.mailServer.TokenID, api.CompromisedTokenOptions{},
			api.WithReason("break-in"))
		return err
	}) {
		r.FailNow()
	}
	r.Eventually(testbed.Timeout, "the mail server to defer mail", func() error {
		if r.numMilterDeferrals.Load() == deferred {
			return errors.New("it still signs")
		}
		return nil
	})
	r.beginPhase("The operator gives the agent a new token, and restarts it.")
	r.mailServer.ReplaceAgentToken()
	r.send(r.newMessage(r.regulars[0]), mailRoute{}) // the phase lasts until the agent signs
}

// replaceStolenKeys waits until all mail is signed with new keys, and every name server has revoked
// the stolen ones. The times are those of docs/reference/guarantees.md.
func (r *rehearsal) replaceStolenKeys(forgeries map[*customer]forgery, reportedAt time.Time) {
	r.Helper()
	elapsed := r.now().Sub(reportedAt)
	r.skip(66*time.Minute - elapsed)
	r.await("mail with a new key", r.rotatable(), 75*time.Minute-elapsed, 0, func(c *customer, _ *api.Domain) bool {
		return r.lastDelivery(c).selector != forgeries[c].selector
	})
	r.skip(11 * time.Minute)
	isRevoked := map[*customer]bool{}
	r.await("revocation at every name server", r.rotatable(), 10*time.Minute, 0, func(c *customer, _ *api.Domain) bool {
		isRevoked[c] = isRevoked[c] || !slices.ContainsFunc(platformNameServers(), func(server string) bool {
			records, err := testbed.LookupTXTAt(server+":53", forgeries[c].keyName)
			return err != nil && !isNXDOMAIN(err) || slices.Contains(records, forgeries[c].keyRecord)
		})
		return isRevoked[c]
	})
}

// checkForgeriesFail verifies the forgeries again, as a receiver does once its cache has expired.
// It allows one exception in docs/reference/guarantees.md: only the customer can revoke a pasted key.
func (r *rehearsal) checkForgeriesFail(forgeries map[*customer]forgery) {
	r.Helper()
	r.beginPhase("The receiver's cache is flushed, and the thief tries again.")
	r.flushResolver()
	for c, f := range forgeries {
		switch _, err := r.dkimpy.Verify(f.message); {
		case errors.Is(err, testbed.ErrBadSignature):
			r.add(forgeriesFailed, "")
		case err != nil:
			r.Fatalf("dkimpy cannot judge the forgery from %s: %v", c.zone, err)
		case c.hasPastedKey:
			r.add(forgeriesExcused, "")
		default:
			r.fail(forgeriesPassed, "%s, with selector %s", c.zone, f.selector)
		}
	}
}

// waitForMailRound waits until a new message from every customer has arrived, signed with the active
// key.
func (r *rehearsal) waitForMailRound() {
	r.Helper()
	start := time.Now()
	r.await("another message", r.senders(), 0, 0, func(c *customer, d *api.Domain) bool {
		last := r.lastDelivery(c)
		return last.sentAt.After(start) && last.selector == selectorIn(d, api.KeyActive)
	})
}

// selectorIn returns the selector of a key of d in the given stage, or "" if it has none.
func selectorIn(d *api.Domain, stage api.KeyStage) string {
	for _, k := range d.Keys {
		if k.Stage == stage {
			return k.Selector
		}
	}
	return ""
}

// isNXDOMAIN reports whether an error of [testbed.LookupTXTAt] says that the name does not exist.
func isNXDOMAIN(err error) bool {
	dnsErr, ok := errors.AsType[*net.DNSError](err)
	return ok && dnsErr.IsNotFound
}
