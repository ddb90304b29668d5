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

	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
	"authd/cluster/state/platform"
	"authd/keys"
	"authd/keys/keystest"
	"authd/zone"
)

// startTime is the initial time of every simulation, 2026-01-01 in Unix seconds.
const startTime = 1767225600

// baseState returns the state from which all scenarios start: a platform called "letters" with two
// zones.
var baseState = sync.OnceValue(func() state.State {
	sim := &simulation{now: startTime, st: state.Empty()}
	sim.mustApply(state.SetSettings{Settings: state.Settings{ClusterID: "lab", Brand: "letters"}})
	sim.mustApply(platform.PutZone{Apex: mustName("letters.test"), Contact: mustName("hostmaster.letters.test")})
	sim.mustApply(platform.PutZone{Apex: mustName("letters.example"), Contact: mustName("hostmaster.letters.test")})
	sim.mustApply(platform.PutNameServer{Label: "ns1", Addresses: []netip.Addr{netip.MustParseAddr(authdServerAddress)}})
	sim.mustApply(platform.PutNameServer{Label: "ns2", Addresses: []netip.Addr{netip.MustParseAddr(authdServerAddress)}})
	sim.mustApply(platform.PutPool{ID: "default", Spec: platform.PoolSpec{
		SPF: []string{"ip4:192.0.2.0/24"}, SPFAll: "~all",
		MX:                []zone.MX{{Preference: 10, Host: mustName("mx1.letters.test")}},
		TrackingAddresses: []netip.Addr{netip.MustParseAddr("192.0.2.80")}, RotationPolicy: keys.DefaultPolicy(),
	}})
	sim.mustApply(platform.PutPool{ID: "cdn", Spec: platform.PoolSpec{
		SPF: []string{"ip4:192.0.2.0/24"}, SPFAll: "~all", MX: []zone.MX{{Preference: 10, Host: mustName("mx1.letters.test")}},
		TrackingCNAME: mustName("edge.cdn-of-letters.test"), RotationPolicy: keys.DefaultPolicy(),
	}})
	sim.mustApply(platform.PutPool{ID: "relay", Spec: platform.PoolSpec{
		SPF: []string{"include:relay.test"}, SPFAll: "~all", MX: []zone.MX{{Preference: 10, Host: mustName("mx1.letters.test")}},
		TrackingAddresses: []netip.Addr{netip.MustParseAddr("192.0.2.80")}, RotationPolicy: keys.DefaultPolicy(),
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
	stuckReason            string             // why a due key step keeps being rejected
}

func newSimulation(name string) *simulation {
	return &simulation{name: name, st: baseState(), now: startTime + 3600}
}

// apply applies c and publishes its changes to the DNS server.
func (sim *simulation) apply(c state.Command) *apply.Rejection {
	next, results, changed := sim.st.Apply(sim.st.Index()+1, []state.Entry{{At: sim.now, Actor: "admin-1", Command: c}})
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
	c := state.AddDomain{ID: sim.newID(), Name: mustName(words[0]), Mode: zone.ModeDelegated, Tenant: words[2], Pool: "default"}
	for c.RegisteredDomain = c.Name; c.RegisteredDomain.NumLabels() > 2; {
		c.RegisteredDomain = c.RegisteredDomain.Parent()
	}
	if words[1] == "cname" {
		c.Mode = zone.ModeCNAME
	}
	for options := words[3:]; len(options) > 1; options = options[2:] {
		switch options[0] {
		case "registered":
			c.RegisteredDomain = mustName(options[1])
		case "imports":
			c.KeyRecordExists = true
		case "selectors":
			c.CustomerNames.DKIMSelectors = strings.Split(options[1], ",")
		case "bounce":
			c.CustomerNames.Bounce = options[1]
		case "tracking":
			c.CustomerNames.Tracking = options[1]
		case "dmarc":
			c.DMARC = "v=DMARC1; p=" + options[1]
		case "pool":
			c.Pool = options[1]
		default:
			return fmt.Errorf("domain %q: unknown option %q", words, options[0])
		}
	}
	duplicate := slices.ContainsFunc(sim.domains, func(id state.ID) bool { d, ok := sim.st.Domain(id); return ok && d.Name == c.Name })
	if c.Mode == zone.ModeCNAME && !duplicate { // short names keep the scenarios readable
		if len(c.CustomerNames.DKIMSelectors) == 0 {
			c.CustomerNames.DKIMSelectors = []string{"letters1", "letters2", "letters3"}
		}
		c.CustomerNames.Bounce = cmp.Or(c.CustomerNames.Bounce, "letters-bounce")
		c.CustomerNames.Tracking = cmp.Or(c.CustomerNames.Tracking, "links")
	}
	c.AllowApexDelegation = c.Mode == zone.ModeDelegated && c.Name == c.RegisteredDomain
	c.ActiveKeys = []keys.Material{sim.newKeyMaterial(keys.IDAndSelector{ID: 1}, c.Mode)}
	c.ActiveKeys[0].Imported = c.KeyRecordExists
	c.StandbyKeys = []keys.Material{sim.newKeyMaterial(keys.IDAndSelector{ID: 2}, c.Mode)}
	for n := range sim.domains {
		// A name can be added below the tenant's own delegated domain only after that domain is
		// verified.
		if o := sim.domain(n); o.Mode == zone.ModeDelegated && o.Tenant == c.Tenant && c.Name.Parent() == o.Name {
			sim.mustApply(state.RecordDNSCheck{ID: o.ID, Records: []state.ObservedRecord{{Status: state.StatusFound, ProvesOwnership: true}}})
		}
	}
	if r := sim.apply(c); r != nil {
		return errors.New(r.Message)
	}
	sim.domains = append(sim.domains, c.ID)
	return nil
}

// newKeyMaterial returns key material with a real public key and a fake private key.
func (sim *simulation) newKeyMaterial(placement keys.IDAndSelector, mode zone.Mode) keys.Material {
	sim.numKeysAndIDsGenerated++
	if mode == zone.ModeDelegated {
		placement.Selector = fmt.Sprintf("%s-aaaa%c%c", time.Unix(sim.now, 0).UTC().Format("0601"), 'a'+sim.numKeysAndIDsGenerated/26, 'a'+sim.numKeysAndIDsGenerated%26)
	}
	return keys.Material{
		Algorithm: keys.RSA2048, Selector: placement.Selector, SealedForKeyID: placement.ID,
		Payload: keystest.Pair(sim.numKeysAndIDsGenerated % (keystest.NumPairs - 1)).Payload(), SealedPrivateKey: fmt.Append(nil, "sealed ", sim.numKeysAndIDsGenerated),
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
				word = fmt.Sprint("dkim", i+1)
			}
			all["{"+prefix+word+"}"] = r.Value
			all["{"+prefix+word+" without dot}"] = strings.TrimSuffix(r.Value, ".")
		}
		for _, k := range d.Ring().Keys {
			word := fmt.Sprint(prefix, "key", k.ID)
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
		due := sim.st.DueTasksAfter(state.DueTask{}, 64, until)
		progressed := len(due) == 0
		var rejection *apply.Rejection
		for _, task := range due {
			sim.now = max(sim.now, sim.domainByID(task.Domain).NextKeyStepAt)
			if r := sim.runTask(task); r != nil { // an earlier step may have changed the ring
				rejection = r
				continue
			}
			progressed = true
		}
		if !progressed && sim.stuckReason == "" {
			sim.stuckReason = "due key step is always rejected: " + rejection.Message
		}
		if len(due) == 0 || !progressed {
			sim.now = until
			return
		}
	}
	panic(sim.name + ": key steps do not terminate")
}

func (sim *simulation) domainByID(id state.ID) *state.Domain {
	d, ok := sim.st.Domain(id)
	if !ok {
		return &state.Domain{}
	}
	return d
}

func (sim *simulation) runTask(task state.DueTask) *apply.Rejection {
	if task.IsDomainExpiry {
		sim.now = max(sim.now, sim.domainByID(task.Domain).DeleteAt)
		return sim.apply(state.ExpireDomain{ID: task.Domain})
	}
	c := state.StepKey{Domain: task.Domain, Step: task.Step}
	switch c.Step.Kind {
	case keys.StepRevoke:
		c.Step.Usage = &keys.RetiredKeyUsage{AllNodesReported: true, SignersSwitched: true}
	case keys.StepPublish:
		d := sim.domainByID(task.Domain)
		placement, err := d.Ring().NextIDAndSelector(task.Step.Algorithm, sim.now)
		if err != nil {
			return &apply.Rejection{Message: err.Error()}
		}
		m := sim.newKeyMaterial(placement, d.Mode)
		c.Material = &m
	}
	return sim.apply(c)
}
