package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/route53"

	"authd/zone/transfer"
)

// platformZone is a platform zone as the nodes have it.
type platformZone struct {
	mu       sync.Mutex
	serial   uint32
	records  map[setName]transfer.Record
	unproven map[setName]transfer.Record // those of domains that never proved anything
	down     bool
}

func newPlatformZone() *platformZone {
	z := &platformZone{records: map[setName]transfer.Record{}}
	z.edit(func() {
		z.set("", "NS", "ns1.p-dns.test.")
		z.set("", "MX", "10 mx.p-dns.test.")
		z.set("ns1.", "A", "192.0.2.1")
		z.set("*.ns1.", "A", "192.0.2.1")
		z.set("www.", "CNAME", "elsewhere.test.")
	})
	return z
}

// edit changes the zone in one step.
func (z *platformZone) edit(do func()) {
	z.mu.Lock()
	defer z.mu.Unlock()
	do()
	z.serial++
	z.set("_serial.dkim.", "TXT", fmt.Sprintf("%q", fmt.Sprint(z.serial)))
}

func (z *platformZone) set(below, kind, value string) {
	name := below + "p-dns.test."
	z.records[setName{name, kind}] = transfer.Record{Name: name, Type: kind, TTL: 300, Value: value}
}

func (z *platformZone) newest(context.Context) (uint32, func(context.Context) (uint32, []transfer.Record, error), error) {
	z.mu.Lock()
	defer z.mu.Unlock()
	if z.down {
		return 0, nil, errors.New("no node answers")
	}
	return z.serial, func(context.Context) (uint32, []transfer.Record, error) {
		z.mu.Lock()
		defer z.mu.Unlock()
		serial := setName{"_serial.dkim.p-dns.test.", "TXT"}
		all := slices.Collect(maps.Values(z.records))
		all = slices.DeleteFunc(all, func(r transfer.Record) bool { return r.Name == serial.name })
		return z.serial, append(append(all, z.records[serial]), slices.Collect(maps.Values(z.unproven))...), nil
	}, nil
}

// shares says that names whose keys have the same text are below the same registered domain.
func (z *platformZone) shares(context.Context) (map[string]string, error) {
	z.mu.Lock()
	defer z.mu.Unlock()
	list := map[string]string{}
	for s, r := range z.records {
		if id := idIn(s.name); id != "" && r.Value != endedKey {
			list[id] = r.Value
		}
	}
	return list, nil
}

// domain is the name of a customer's record: label.ID.dkim.
func domain(i int, label string) string {
	id := []byte(strings.Repeat("a", 26))
	for at := 0; i > 0; at, i = at+1, i/26 {
		id[at] += byte(i % 26)
	}
	return label + "." + string(id) + ".dkim."
}

// publicKey is a record as long as that of an RSA key of 2048 bits.
func publicKey(text string) string {
	return fmt.Sprintf(`"v=DKIM1; k=rsa; p=%-200s" "%-190s"`, text, text)
}

const endedKey = `"v=DKIM1; k=rsa; p="`

// copying starts an agent.
func (f *route53Fake) copying(z *platformZone, dir string) (h *hostedZone, stop func()) {
	f.Helper()
	h = f.opened(z, dir)
	ctx, cancel := context.WithCancel(f.Context())
	ended := make(chan struct{})
	go func() { h.run(ctx); close(ended) }()
	return h, func() { cancel(); <-ended }
}

func (f *route53Fake) opened(z *platformZone, dir string) *hostedZone {
	f.Helper()
	h := &hostedZone{
		name: "p-dns.test.", id: "Z1", newest: z.newest, shares: z.shares, disk: ownDisk(dir), refused: map[string]string{}, logger: slog.New(slog.DiscardHandler),
		cloud: route53.New(route53.Options{Region: "us-east-1", HTTPClient: httpClient{f}, Retryer: aws.NopRetryer{}, Credentials: aws.CredentialsProviderFunc(func(context.Context) (aws.Credentials, error) {
			return aws.Credentials{AccessKeyID: "AKID", SecretAccessKey: "secret"}, nil
		})}),
	}
	if err := h.load(); err != nil {
		f.Fatal(err)
	}
	return h
}

// lacks lists the records of the zone that Amazon's servers do not answer, and those that they should not. others are strangers'.
func (f *route53Fake) lacks(z *platformZone, others ...setName) (list []string) {
	z.mu.Lock()
	defer z.mu.Unlock()
	f.with(func() {
		want := map[setName]bool{{f.apex, "NS"}: true, {f.apex, "SOA"}: true}
		for _, s := range others {
			want[s] = true
		}
		for s, r := range z.records {
			s.name = amazonText(s.name)
			if s.name == f.apex && s.kind == "NS" || want[s] {
				continue
			}
			if want[s] = true; !f.served[s].equal(recordSet{ttl: 300, values: []string{r.Value}}) {
				list = append(list, fmt.Sprintf("%s %s is %v, not %s", s.kind, s.name, f.served[s].values, r.Value))
			}
		}
		for s := range f.served {
			if !want[s] {
				list = append(list, fmt.Sprintf("%s %s should be gone", s.kind, s.name))
			}
		}
	})
	slices.Sort(list)
	return list
}

func (f *route53Fake) wantAll(when string, z *platformZone, others ...setName) {
	f.Helper()
	if list := f.lacks(z, others...); len(list) > 0 {
		f.Errorf("%s: %d differences: %q", when, len(list), list[:min(len(list), 5)])
	}
}

func TestRoute53AnswersWithThePlatformZone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, z := newRoute53(t), newPlatformZone()
		dir := t.TempDir()
		_, stop := f.copying(z, dir)
		sleep(10 * time.Minute)
		f.wantAll("first copy", z)
		z.edit(func() {
			z.set(domain(1, "k1"), "TXT", publicKey("one"))
			delete(z.records, setName{"www.p-dns.test.", "CNAME"})
			z.set("www.", "A", "192.0.2.7") // another type takes its place
			z.set("ns1.", "A", "192.0.2.2")
		})
		before := z.serial
		for f.syncs = time.Minute; ; sleep(time.Second) { // the serial comes only when all servers have the rest
			list := f.lacks(z)
			if len(list) == 0 {
				break
			}
			if f.served[setName{"_serial.dkim.p-dns.test.", "TXT"}].values[0] == fmt.Sprintf("%q", fmt.Sprint(before)) {
				t.Fatalf("Amazon's servers say that they have the change, and lack %q", list)
			}
		}
		stop()
		z.edit(func() {
			delete(z.records, setName{"www.p-dns.test.", "A"})
			delete(z.records, setName{domain(1, "k1") + "p-dns.test.", "TXT"})
		})
		_, stop = f.copying(z, dir)
		defer stop()
		sleep(10 * time.Minute)
		f.wantAll("after a restart", z)
		f.with(func() {
			if f.limited > 0 {
				t.Errorf("%d requests came too early", f.limited)
			}
			f.sets[setName{domain(2, "k1") + f.apex, "TXT"}] = recordSet{ttl: 300, values: []string{endedKey}}
			f.served[setName{domain(2, "k1") + f.apex, "TXT"}] = recordSet{ttl: 300, values: []string{endedKey}}
			f.count = 0
		})
		sleep(2 * time.Hour)
		f.wantAll("each hour, all is compared", z)
		if f.count != 1 {
			t.Errorf("%d changes for one difference", f.count)
		}
	})
}

// Others have records in the hosted zone too, and one of them where authd wants its own.
func TestRecordsOfOthersAtRoute53StayAsTheyAre(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, z := newRoute53(t), newPlatformZone()
		strangers := map[setName]recordSet{
			{"shop.p-dns.test.", "A"}:   {ttl: 60, values: []string{"198.51.100.1"}},
			{"www.p-dns.test.", "TXT"}:  {ttl: 60, values: []string{`"theirs"`}}, // authd's is a CNAME, which stands alone
			{"ns1.p-dns.test.", "A"}:    {ttl: 60, values: []string{"198.51.100.2"}},
			{"blue.p-dns.test.", "TXT"}: {ttl: 60, values: []string{`"one of several"`}, strange: true},
		}
		maps.Copy(f.sets, strangers)
		maps.Copy(f.served, strangers)
		dir := t.TempDir()
		h, stop := f.copying(z, dir)
		sleep(10 * time.Minute)
		z.edit(func() { z.set(domain(1, "k1"), "TXT", publicKey("one")) })
		sleep(10 * time.Minute)
		stop()
		others := slices.Collect(maps.Keys(strangers))
		others = append(others, setName{"www.p-dns.test.", "CNAME"})
		f.wantAll("with records of others", z, others...)
		if said := strings.Join(h.troubles(), "\n"); !strings.Contains(said, "ns1.p-dns.test.: somebody else made the A record") || !strings.Contains(said, "www.p-dns.test.: Route 53 refuses it") || len(h.troubles()) != 2 {
			t.Errorf("the operator reads %s", said)
		}

		// The agent's files are lost, and authd's own records changed meanwhile.
		z.edit(func() {
			delete(z.records, setName{domain(1, "k1") + "p-dns.test.", "TXT"})
			delete(z.records, setName{"*.ns1.p-dns.test.", "A"})
			z.set("", "MX", "20 mx.p-dns.test.")
		})
		h, stop = f.copying(z, t.TempDir())
		sleep(10 * time.Minute)
		stop()
		if said := strings.Join(h.troubles(), "\n"); !strings.Contains(said, "p-dns.test.: somebody else made the MX record at Route 53. Delete it there") {
			t.Errorf("the operator reads %s", said)
		}
		_, stop = f.copying(z, dir) // with the files, it knows them
		defer stop()
		sleep(10 * time.Minute)
		f.wantAll("with the files again", z, others...)
		for s, set := range strangers {
			if !f.sets[s].equal(set) {
				t.Errorf("%s of others is %v now", s, f.sets[s])
			}
		}
	})
}

// The hosted zone has its most records. One name is refused, and takes no other with it.
func TestAFullZoneAtRoute53TakesChangesAndNoNewCustomers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, z := newRoute53(t), newPlatformZone()
		f.refuses = domain(77, "k1") + f.apex
		z.edit(func() {
			for i := range 10_100 {
				z.set(domain(i, "k1"), "TXT", publicKey(fmt.Sprint("key ", i)))
			}
		})
		h, stop := f.copying(z, t.TempDir())
		defer stop()
		sleep(10 * time.Minute)
		missing := f.lacks(z)
		if len(f.sets) < f.quota-1 || len(missing) != len(z.records)-1+2-len(f.sets) { // one place may be for the name that is refused
			t.Fatalf("%d of %d records are there, and %d are missing", len(f.sets), f.quota, len(missing))
		}
		said := strings.Join(h.troubles(), "\n")
		if !strings.Contains(said, "the hosted zone is full: ask Amazon for room for more than 10000 records") {
			t.Errorf("the operator reads %.500s", said)
		}
		z.edit(func() { // keys of customers who are there end, and others leave
			for i := range 10_100 {
				z.set(domain(i, "k1"), "TXT", endedKey)
				if i%10 == 0 {
					delete(z.records, setName{domain(i, "k1") + "p-dns.test.", "TXT"})
				}
			}
		})
		f.with(func() { f.refuses = "" })
		sleep(10 * time.Minute)
		f.wantAll("after customers left", z)
		if list := h.troubles(); len(list) != 1 || !strings.Contains(list[0], "and room for 10000: ask Amazon for a higher quota") {
			t.Errorf("the operator reads %.500q", list)
		}
	})
}

// All keys of 10,000 customers are stolen. Each customer has three selectors.
func TestAnEmergencyOfManyKeysAtRoute53(t *testing.T) {
	if testing.Short() {
		t.Skip("it has 10,000 customers: make test-all runs it")
	}
	synctest.Test(t, func(t *testing.T) {
		const customers = 10_000
		f, z := newRoute53(t), newPlatformZone()
		f.quota = 100_000
		z.edit(func() {
			for i := range customers {
				z.set(domain(i, "k1"), "TXT", publicKey(fmt.Sprint("old ", i)))
				z.set(domain(i, "k2"), "TXT", publicKey(fmt.Sprint("next ", i)))
			}
		})
		_, stop := f.copying(z, t.TempDir())
		defer stop()
		sleep(30 * time.Minute)
		f.wantAll("before", z)
		began := time.Now()
		z.edit(func() { // k2 signs, k1 is revoked, and the reserve is new
			for i := range customers {
				z.set(domain(i, "k1"), "TXT", endedKey)
				z.set(domain(i, "k3"), "TXT", publicKey(fmt.Sprint("reserve ", i)))
			}
		})
		revoked := func() (n int) {
			f.with(func() {
				for i := range customers {
					if f.sets[setName{domain(i, "k1") + f.apex, "TXT"}].values[0] == endedKey {
						n++
					}
				}
			})
			return n
		}
		for revoked() < customers {
			sleep(time.Second)
		}
		ended := time.Since(began)
		for serial := fmt.Sprintf("%q", fmt.Sprint(z.serial)); !slices.Equal(f.served[setName{"_serial.dkim.p-dns.test.", "TXT"}].values, []string{serial}); f.with(func() {}) {
			sleep(time.Second)
		}
		f.wantAll("after", z)
		t.Logf("Amazon has revoked %d keys after %s, and all servers have all after %s", customers, ended, time.Since(began))
		if ended > 15*time.Second || time.Since(began) > 4*time.Minute {
			t.Error("that is too slow")
		}
		if f.limited > 0 {
			t.Errorf("%d requests came too early", f.limited)
		}
	})
}

// The replies to some requests are lost, the agent is killed again and again, and a second one works beside it.
func TestAgentsThatAreKilledLeaveRoute53Right(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, z := newRoute53(t), newPlatformZone()
		f.lost = 3
		dir := t.TempDir()
		_, stopOther := f.copying(z, t.TempDir())
		for round := range 30 {
			z.edit(func() {
				for i := range 300 {
					switch (i + round) % 5 {
					case 0:
						delete(z.records, setName{domain(i, "k1") + "p-dns.test.", "TXT"})
					case 1:
						z.set(domain(i, "k1"), "TXT", publicKey(fmt.Sprint(i, round)))
					}
				}
				z.set("ns1.", "A", fmt.Sprint("192.0.2.", round))
			})
			_, stop := f.copying(z, dir)
			sleep(time.Duration(round*700) * time.Millisecond)
			stop()
		}
		f.with(func() { f.lost = 0 })
		sleep(20 * time.Minute)
		f.wantAll("one agent goes on", z)
		stopOther()
		z.edit(func() { z.set("ns1.", "A", "192.0.2.99") })
		_, stop := f.copying(z, dir)
		defer stop()
		sleep(20 * time.Minute)
		f.wantAll("the other goes on", z)
	})
}

// The reply to a request is lost after a quiet time, whichever request that is.
func TestOneLostReplyFromRoute53(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, z := newRoute53(t), newPlatformZone()
		_, stop := f.copying(z, t.TempDir())
		defer stop()
		for round := range 12 {
			sleep(10 * time.Minute)
			z.edit(func() { z.set("ns1.", "A", fmt.Sprint("192.0.2.", round)) })
			sleep(time.Duration(round) * 10 * time.Second)
			f.with(func() { f.lost = 1 })
			sleep(15 * time.Second)
			f.with(func() { f.lost = 0 })
			sleep(10 * time.Minute)
			f.wantAll(fmt.Sprint("round ", round), z)
		}
	})
}

// Somebody wrote the ID of another zone into the configuration.
func TestCustomersOfAnotherHostedZoneStay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, z := newRoute53(t), newPlatformZone()
		other := setName{domain(1, "k1") + f.apex, "TXT"}
		f.sets[other] = recordSet{ttl: 300, values: []string{publicKey("one")}}
		h := f.opened(z, t.TempDir())
		h.name = "p-dns.example."
		if err := h.round(t.Context()); err == nil || !strings.Contains(err.Error(), "hosted_zone: Z1 is not the hosted zone of p-dns.example.") {
			t.Errorf("%v", err)
		}
		if _, there := f.sets[other]; !there {
			t.Error("a customer of another zone is gone")
		}
	})
}

// Two agents remove the same record, and Amazon refuses the second one.
func TestARecordThatIsGoneAlreadyHoldsBackNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, z := newRoute53(t), newPlatformZone()
		z.edit(func() { z.set(domain(1, "k1"), "TXT", publicKey("one")) })
		h, stop := f.copying(z, t.TempDir())
		defer stop()
		sleep(10 * time.Minute)
		gone := setName{domain(1, "k1") + "p-dns.test.", "TXT"}
		f.with(func() {
			delete(f.sets, gone)
			delete(f.served, gone)
		})
		z.edit(func() { delete(z.records, gone) })
		sleep(2 * time.Minute)
		f.wantAll("soon", z)
		if list := h.troubles(); len(list) > 0 {
			t.Errorf("%q", list)
		}
	})
}

// Amazon refuses to end a stolen key, for example because somebody protected the record. The leader must not believe that it did.
func TestTheSerialWaitsForAStolenKeyAtRoute53(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, z := newRoute53(t), newPlatformZone()
		z.edit(func() {
			for i := range 100 {
				z.set(domain(i, "k1"), "TXT", publicKey("old"))
			}
		})
		h, stop := f.copying(z, t.TempDir())
		defer stop()
		sleep(10 * time.Minute)
		f.with(func() { f.refuses = domain(7, "k1") + f.apex })
		z.edit(func() {
			for i := range 100 {
				z.set(domain(i, "k1"), "TXT", endedKey)
			}
		})
		for range 3 {
			sleep(20 * time.Minute)
			if list := f.lacks(z); len(list) != 2 || !strings.Contains(list[1], f.refuses) || !strings.Contains(list[0], "TXT _serial.dkim.p-dns.test.") {
				t.Fatalf("Amazon lacks %q", list)
			}
			z.edit(func() { z.set("ns1.", "A", fmt.Sprint("192.0.2.", z.serial)) })
		}
		f.with(func() { f.refuses = "" })
		sleep(20 * time.Minute)
		f.wantAll("when Amazon takes it", z)
		if list := h.troubles(); len(list) > 0 {
			t.Errorf("%q", list)
		}
	})
}

func TestSpecialCharactersAreWrittenAsAmazonWantsThem(t *testing.T) {
	for text, want := range map[string]string{
		"*.ns1.p-dns.test.": `\052.ns1.p-dns.test.`, `"a \"b\" \200 \\065"`: `"a \"b\" \310 \\065"`, `a\.b.test.`: `a\.b.test.`, `\`: `\`, `x\9`: `x\9`,
	} {
		if got := amazonText(text); got != want {
			t.Errorf("%s becomes %s, not %s", text, got, want)
		}
	}
}
