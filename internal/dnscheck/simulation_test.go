package dnscheck_test

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"authd/internal/i18n"
	"authd/keys"
	"authd/keys/keystest"
	"authd/state"
	"authd/state/accounts"
	"authd/state/apply"
	"authd/state/health"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// startTime is the initial time of every simulation, 2026-01-01 in Unix seconds.
const startTime = 1767225600

// baseState returns the state from which all scenarios start: a platform called "letters" with two
// zones.
var baseState = sync.OnceValue(func() state.State {
	sim := &simulation{now: startTime, st: state.Empty()}
	sim.mustApply(state.SetSettings{Settings: state.Settings{ClusterID: "lab", Brand: "letters"}})
	sim.mustApply(state.SetStorageVersion{StorageVersion: state.StorageVersion{Number: state.MaxStorageVersion}})
	sim.mustApply(platform.PutZone{Apex: mustName("letters.test"), Contact: mustName("hostmaster.letters.test")})
	sim.mustApply(platform.PutZone{Apex: mustName("letters.example"), Contact: mustName("hostmaster.letters.test")})
	sim.mustApply(platform.PutNameServer{
		Label:     "ns1",
		Addresses: []netip.Addr{netip.MustParseAddr(authdServerAddress)},
	})
	sim.mustApply(platform.PutNameServer{
		Label:     "ns2",
		Addresses: []netip.Addr{netip.MustParseAddr(authdServerAddress)},
	})
	sim.mustApply(platform.PutPool{ID: "default", Spec: platform.PoolSpec{
		SPF: []string{"ip4:192.0.2.0/24"}, SPFAll: "~all",
		MX:                []zone.MX{{Preference: 10, Host: mustName("mx1.letters.test")}},
		TrackingAddresses: []netip.Addr{netip.MustParseAddr("192.0.2.80")}, RotationPolicy: keys.DefaultPolicy(),
	}})
	sim.mustApply(platform.PutPool{ID: "cdn", Spec: platform.PoolSpec{
		SPF:            []string{"ip4:192.0.2.0/24"},
		SPFAll:         "~all",
		MX:             []zone.MX{{Preference: 10, Host: mustName("mx1.letters.test")}},
		TrackingCNAME:  mustName("edge.cdn-of-letters.test"),
		RotationPolicy: keys.DefaultPolicy(),
	}})
	sim.mustApply(platform.PutPool{ID: "relay", Spec: platform.PoolSpec{
		SPF:               []string{"include:relay.test"},
		SPFAll:            "~all",
		MX:                []zone.MX{{Preference: 10, Host: mustName("mx1.letters.test")}},
		TrackingAddresses: []netip.Addr{netip.MustParseAddr("192.0.2.80")},
		RotationPolicy:    keys.DefaultPolicy(),
	}})
	sim.mustApply(accounts.AddTenant{ID: "shop", Name: "Shop"})
	sim.mustApply(accounts.AddTenant{ID: "second", Name: "Second account of the shop"})
	sim.mustApply(accounts.AddTenant{ID: "stranger", Name: "Stranger"})
	return sim.st
})

// A simulation runs the state machine in simulated time. It takes the leader's role by applying DNS
// check results and due key steps.
type simulation struct {
	name                   string
	st                     state.State
	now                    int64
	numKeysAndIDsGenerated int // keys and IDs generated so far
	domains                []state.ID
	deltaFromBase          state.AnswersDelta // relative to baseState
	servers                *labServers        // nil until the scenario runs
}

func newSimulation(name string) *simulation {
	return &simulation{name: name, st: baseState(), now: startTime + 3600}
}

// apply applies c and publishes its changes to the DNS server.
func (sim *simulation) apply(c state.Command) *apply.Rejection {
	next, results, changed := sim.st.Apply(sim.st.Index()+1,
		[]state.Entry{{At: sim.now, Actor: "admin-1", Reason: "test", Command: c}})
	old := sim.st
	sim.st = next
	if sim.servers != nil {
		sim.servers.updateAuthdAnswers(old, next, changed)
	}
	sim.deltaFromBase.Merge(changed)
	return results[0].Rejection
}

func (sim *simulation) mustApply(c state.Command) {
	if r := sim.apply(c); r != nil {
		panic(fmt.Sprintf("%T rejected: %s: %s", c, r.Field, r.Message))
	}
}

// newID returns the next ID in a sequence that depends only on the scenario's name.
func (sim *simulation) newID() (id state.ID) {
	sim.numKeysAndIDsGenerated++
	sum := sha256.Sum256(fmt.Append(nil, sim.name, sim.numKeysAndIDsGenerated))
	copy(id[:], sum[:])
	return id
}

// addDomain adds the domain described by words: a name, a mode and a tenant, followed by
// option-value pairs. For example, "registered" overrides the registrable domain, "selectors" lists
// three selectors, and "pool" selects a pool such as "cdn".
func (sim *simulation) addDomain(words []string) error {
	if len(words) < 3 || len(words) > 3 && len(words) < 5 {
		return fmt.Errorf("domain %q: want a name, a mode and a tenant", words)
	}
	c := state.AddDomain{
		ID:     sim.newID(),
		Name:   mustName(words[0]),
		Mode:   zone.ModeDelegated,
		Tenant: words[2],
		Pool:   "default",
	}
	for c.RegisteredDomain = c.Name; c.RegisteredDomain.NumLabels() > 2; {
		c.RegisteredDomain = c.RegisteredDomain.Parent()
	}
	if words[1] == "cname" {
		c.Mode = zone.ModeCNAME
	}
	later := state.ChooseHosts{ID: c.ID}
	var hasGeneratedNames bool
	var initialState string
	for options := words[3:]; len(options) > 1; options = options[2:] {
		switch options[0] {
		case "registered":
			c.RegisteredDomain = mustName(options[1])
		case "imports":
			c.ImportedKeys = []state.ImportedKey{{Selector: "letters1", Key: sim.newKey()}}
			c.ImportedKeys[0].Key.Imported = true
			c.CustomerNames.DKIMSelectors = []string{"letters2", "letters3", "letters4"}
		case "key": // as if the domain had been verified before
			c.Keys = []keys.Key{sim.newKey()}
		case "from":
			c.FromNames = []dnsdata.Name{mustName(options[1])}
		case "selectors":
			c.CustomerNames.DKIMSelectors = strings.Split(options[1], ",")
		case "bounce":
			c.CustomerNames.Bounce = options[1]
		case "tracking":
			c.CustomerNames.Tracking = options[1]
		case "later":
			later.Bounce, later.Tracking, _ = strings.Cut(options[1], ",")
		case "dmarc":
			c.DMARC = "v=DMARC1; p=" + options[1]
		case "names":
			hasGeneratedNames = options[1] == "generated"
		case "state":
			initialState = options[1]
		case "pool":
			c.Pool = options[1]
		default:
			return fmt.Errorf("domain %q: unknown option %q", words, options[0])
		}
	}
	duplicate := slices.ContainsFunc(sim.domains, func(id state.ID) bool {
		d, ok := sim.st.Domain(id)
		return ok && d.Name == c.Name
	})
	if c.Mode == zone.ModeCNAME && !duplicate && !hasGeneratedNames { // short names keep the scenarios readable
		if len(c.CustomerNames.DKIMSelectors) == 0 {
			c.CustomerNames.DKIMSelectors = []string{"letters1", "letters2", "letters3"}
		}
		c.CustomerNames.Bounce = cmp.Or(c.CustomerNames.Bounce, "letters-bounce")
		c.CustomerNames.Tracking = cmp.Or(c.CustomerNames.Tracking, "links")
	}
	c.AllowApexDelegation = c.Mode == zone.ModeDelegated && c.Name == c.RegisteredDomain
	if c.FromNames == nil {
		c.FromNames = []dnsdata.Name{c.RegisteredDomain}
	}
	for n := range sim.domains {
		// A name can be added below the tenant's own delegated domain only after that domain is
		// verified.
		if o := sim.domain(n); o.Mode == zone.ModeDelegated && o.Tenant == c.Tenant && c.Name.Parent() == o.Name {
			sim.mustApply(state.NewDNSCheck(o, health.Check{Findings: []health.Finding{
				{Subject: health.Servers, Result: health.Good},
				{Subject: health.Delegation(0), Result: health.Good},
			}}))
		}
	}
	if r := sim.apply(c); r != nil {
		return errors.New(r.Message)
	}
	if later.Bounce != "" {
		sim.mustApply(later)
	}
	sim.domains = append(sim.domains, c.ID)
	if initialState != "" {
		sim.verifyWithoutDNS(c.ID)
	}
	if initialState == "deleted" {
		sim.advanceTime(time.Hour)
		sim.mustApply(state.DeleteDomain{ID: c.ID})
	}
	return nil
}

// verifyWithoutDNS records a check that has found all records of a domain.
func (sim *simulation) verifyWithoutDNS(id state.ID) {
	d, _ := sim.st.Domain(id)
	check := health.Check{Findings: []health.Finding{{Subject: health.Servers, Result: health.Good}}}
	for _, r := range sim.st.CheckedRecords(d) {
		check.Findings = append(check.Findings, health.Finding{Subject: r.Subject, Result: health.Good})
	}
	sim.mustApply(state.NewDNSCheck(d, check))
}

// newKey returns a key with a real public half and a fake private half.
func (sim *simulation) newKey() keys.Key {
	sim.numKeysAndIDsGenerated++
	return keys.Key{
		Payload:          keystest.Pair(sim.numKeysAndIDsGenerated % (keystest.NumPairs - 1)).Payload(),
		SealedPrivateKey: fmt.Append(nil, "sealed ", sim.numKeysAndIDsGenerated),
	}
}

// otherSendersKeyRecord returns the key record of another sender, whose private key authd does not
// have.
func otherSendersKeyRecord() string { return keystest.Pair(keystest.NumPairs - 1).Payload() }

// domain returns the nth domain of the scenario, or nil if it has been deleted.
func (sim *simulation) domain(n int) *state.Domain {
	d, ok := sim.st.Domain(sim.domains[n])
	if !ok {
		return nil
	}
	return d
}

// placeholders maps each placeholder used in scenario files to the target or key that it stands
// for.
func (sim *simulation) placeholders() map[string]string {
	all := map[string]string{"{another sender's key}": quoteTXT(otherSendersKeyRecord())}
	for n := range sim.domains {
		d, prefix := sim.domain(n), ""
		if d == nil {
			continue
		}
		if n > 0 {
			prefix = d.Tenant + " "
		}
		for i, r := range d.CustomerRecords() {
			word := string(r.Purpose)
			switch r.Purpose {
			case state.PurposeDelegation:
				word = fmt.Sprint("ns", i+1)
			case state.PurposeDKIM:
				word = fmt.Sprint("dkim", i+1+len(d.Rings[0].Slots)-len(d.Targets.Keys)) // after an imported key
			}
			all["{"+prefix+word+"}"] = r.Value
			if n == 0 && sim.st.HasGeneratedName(d, r) {
				all["{"+word+" name}"] = r.Owner.RelativeHost(d.RegisteredDomain)
			}
			all["{"+prefix+word+" without dot}"] = strings.TrimSuffix(r.Value, ".")
		}
		for slot := range d.Slots() {
			k, word := slot.Key, prefix+"key"+slot.Selector[len(slot.Selector)-1:]
			all["{"+word+"}"] = quoteTXT(k.Payload)
			all["{"+word+" cut}"] = quoteTXT(k.Payload[:255])
			all["{"+word+" text}"], all["{"+word+" rest}"] = k.Payload, quoteTXT(k.Payload[255:])
			all["{"+word+" with quotes}"] = `"\"" "` + k.Payload[:255] + `" "\" \"" "` + k.Payload[255:] + `" "\""`
			all["{"+word+" with backslashes}"] = quoteTXT(strings.ReplaceAll(k.Payload, ";", `\\;`))
		}
	}
	return all
}

// quoteTXT splits text into the quoted strings of a TXT record.
func quoteTXT(text string) string {
	var parts []string
	for len(text) > 255 {
		parts = append(parts, `"`+text[:255]+`"`)
		text = text[255:]
	}
	return strings.Join(append(parts, `"`+text+`"`), " ")
}

// advanceTime advances the clock by d and runs the key steps that become due. It assumes that every
// name server serves all committed changes.
func (sim *simulation) advanceTime(d time.Duration) {
	until := sim.now + int64(d/time.Second)
	for range 1000 {
		sim.now++
		sim.mustApply(state.RecordWatermarks{Servers: keys.Never, FastestServer: keys.Never})
		next := sim.st.NextTaskAt()
		if next == 0 || next > until {
			sim.now = max(sim.now, until)
			return
		}
		sim.now = max(sim.now+1, next)
		for q := range state.NumQueues {
			for task := range sim.st.Tasks(q, state.Task{}, sim.now) {
				c := state.AdvanceDomain{ID: task.Domain.ID, Rotate: task.Rotate}
				for range task.Algorithms {
					c.Keys = append(c.Keys, sim.newKey())
				}
				sim.mustApply(c)
			}
		}
	}
	panic(sim.name + ": key steps do not terminate")
}

// A finding is what a check saw of a record.
type finding struct {
	state.CustomerRecord
	health.Finding
}

// recordFindings returns the findings of c about the records of d.
func (sim *simulation) recordFindings(d *state.Domain, c health.Check) (list []finding) {
	for _, r := range sim.st.CheckedRecords(d) {
		for _, f := range c.Findings {
			if f.Subject == r.Subject {
				list = append(list, finding{r, f})
			}
		}
	}
	return list
}

// english returns the text of a.
func english(a health.Advice) string {
	return i18n.English().Format(i18n.Message{Code: a.Code, Values: a.Args.Values()})
}
