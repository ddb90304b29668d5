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

// start is when each machine begins: 2026-01-01.
const start = 1767225600

// foundation is the machine that all situations begin with: a platform called letters, with two zones.
var foundation = sync.OnceValue(func() state.State {
	l := &life{at: start, m: state.Empty()}
	l.must(state.SetSettings{Settings: state.Settings{ClusterID: "lab", Brand: "letters"}})
	l.must(platform.PutZone{Apex: mustName("letters.test"), Contact: mustName("hostmaster.letters.test")})
	l.must(platform.PutZone{Apex: mustName("letters.example"), Contact: mustName("hostmaster.letters.test")})
	l.must(platform.PutNameServer{Label: "ns1", Addresses: []netip.Addr{netip.MustParseAddr(platformAddress)}})
	l.must(platform.PutNameServer{Label: "ns2", Addresses: []netip.Addr{netip.MustParseAddr(platformAddress)}})
	l.must(platform.PutPool{ID: "default", Spec: platform.PoolSpec{
		SPF: []string{"ip4:192.0.2.0/24"}, SPFAll: "~all",
		MX:                []zone.MX{{Preference: 10, Host: mustName("mx1.letters.test")}},
		TrackingAddresses: []netip.Addr{netip.MustParseAddr("192.0.2.80")}, Policy: keys.DefaultPolicy(),
	}})
	l.must(platform.PutPool{ID: "cdn", Spec: platform.PoolSpec{
		SPF: []string{"ip4:192.0.2.0/24"}, SPFAll: "~all", MX: []zone.MX{{Preference: 10, Host: mustName("mx1.letters.test")}},
		TrackingCNAME: mustName("edge.cdn-of-letters.test"), Policy: keys.DefaultPolicy(),
	}})
	l.must(platform.PutPool{ID: "wildcard", Spec: platform.PoolSpec{
		SPF: []string{"ip4:192.0.2.0/24"}, SPFAll: "~all", MX: []zone.MX{{Preference: 10, Host: mustName("mx1.letters.test")}},
		TrackingAddresses: []netip.Addr{netip.MustParseAddr("192.0.2.80")}, Wildcard: true, Policy: keys.DefaultPolicy(),
	}})
	l.must(accounts.AddTenant{ID: "shop", Name: "Shop"})
	l.must(accounts.AddTenant{ID: "second", Name: "Second account of the shop"})
	l.must(accounts.AddTenant{ID: "stranger", Name: "Stranger"})
	return l.m
})

// life is a machine in simulated time. It does what the leader does: DNS checks, and the steps of keys that
// are due.
type life struct {
	name    string
	m       state.State
	at      int64
	made    int // keys and IDs
	domains []state.ID
	changed state.Delta // since the foundation
	servers *servers    // nil: nothing is published yet
	stuck   string      // what goes wrong with a step of a key
}

func newLife(name string) *life { return &life{name: name, m: foundation(), at: start + 3600} }

// do applies a command, and publishes what it changed.
func (l *life) do(c state.Command) *apply.Rejection {
	next, results, changed := l.m.Apply(l.m.Index()+1, []state.Entry{{At: l.at, Actor: "admin-1", Command: c}})
	old := l.m
	l.m = next
	if l.servers != nil {
		l.servers.publish(old, next, changed)
	}
	l.changed.Merge(changed)
	return results[0].Rejection
}

func (l *life) must(c state.Command) {
	if r := l.do(c); r != nil {
		panic(fmt.Sprintf("%T refused: %s: %s", c, r.Field, r.Message))
	}
}

// id makes an ID that depends on the situation's name alone.
func (l *life) id() (id state.ID) {
	l.made++
	sum := sha256.Sum256(fmt.Append(nil, l.name, l.made))
	copy(id[:], sum[:])
	return id
}

// add adds a domain: its name, its mode, and its tenant. More words say what is unusual: "registered" and
// a name where the public suffix list decides, "selectors" and three names, "uploads" for the public key of
// another sender's key, "pool" and the pool "cdn" or "wildcard".
func (l *life) add(words []string) error {
	if len(words) < 3 || len(words) > 3 && len(words) < 5 {
		return fmt.Errorf("domain %q: want a name, a mode and a tenant", words)
	}
	c := state.AddDomain{ID: l.id(), Name: mustName(words[0]), Mode: zone.ModeDelegated, Tenant: words[2], Pool: "default"}
	for c.RegisteredDomain = c.Name; c.RegisteredDomain.NumLabels() > 2; {
		c.RegisteredDomain = c.RegisteredDomain.Parent()
	}
	if words[1] == "cname" {
		c.Mode = zone.ModeCNAME
	}
	uploads := false
	for more := words[3:]; len(more) > 1; more = more[2:] {
		switch more[0] {
		case "registered":
			c.RegisteredDomain = mustName(more[1])
		case "selectors":
			c.Names.DKIM = strings.Split(more[1], ",")
		case "bounce":
			c.Names.Bounce = more[1]
		case "click":
			c.Names.Tracking = more[1]
		case "dmarc":
			c.DMARC = "v=DMARC1; p=" + more[1]
		case "pool":
			c.Pool = more[1]
		case "uploads":
			uploads = true
		default:
			return fmt.Errorf("domain %q: %q is unknown", words, more[0])
		}
	}
	twin := slices.ContainsFunc(l.domains, func(id state.ID) bool { d, ok := l.m.Domain(id); return ok && d.Name == c.Name })
	if c.Mode == zone.ModeCNAME && !twin { // short names, so that the situations are easy to read
		if len(c.Names.DKIM) == 0 {
			c.Names.DKIM = []string{"letters1", "letters2", "letters3"}
		}
		c.Names.Bounce, c.Names.Tracking = cmp.Or(c.Names.Bounce, "letters-bounce"), cmp.Or(c.Names.Tracking, "links")
	}
	c.OverrideSuffixCheck = c.Mode == zone.ModeDelegated && c.Name == c.RegisteredDomain
	c.Active = []keys.Material{l.material(keys.Placement{ID: 1}, c.Mode)}
	if !uploads { // there is one key at most in a slot that nobody has found
		c.Standby = []keys.Material{l.material(keys.Placement{ID: 2}, c.Mode)}
	}
	for n := range l.domains {
		// A name below the tenant's own delegated domain was added when that was verified.
		if o := l.domain(n); o.Mode == zone.ModeDelegated && o.Tenant == c.Tenant && c.Name.Parent() == o.Name {
			l.must(state.RecordDNSCheck{ID: o.ID, Records: []state.ObservedRecord{{Status: state.StatusFound, ProvesOwnership: true}}})
		}
	}
	if r := l.do(c); r != nil {
		return errors.New(r.Message)
	}
	l.domains = append(l.domains, c.ID)
	if uploads {
		l.must(state.ImportKey{Domain: c.ID, Material: keys.Material{
			Algorithm: keys.RSA2048, Selector: "k3", ID: 2, Payload: anotherSendersKey(), PublicOnly: true, Imported: true,
		}})
	}
	return nil
}

// material is a key whose public key is real.
func (l *life) material(at keys.Placement, mode zone.Mode) keys.Material {
	l.made++
	if mode == zone.ModeDelegated {
		at.Selector = fmt.Sprintf("%s-aaaa%c%c", time.Unix(l.at, 0).UTC().Format("0601"), 'a'+l.made/26, 'a'+l.made%26)
	}
	return keys.Material{
		Algorithm: keys.RSA2048, Selector: at.Selector, ID: at.ID,
		Payload: keystest.Pair(l.made % (keystest.NumPairs - 1)).Payload(), Sealed: fmt.Append(nil, "sealed ", l.made),
	}
}

// anotherSendersKey is a key whose private key is elsewhere.
func anotherSendersKey() string { return keystest.Pair(keystest.NumPairs - 1).Payload() }

// domain is the n-th domain of the situation; nil: it is gone.
func (l *life) domain(n int) *state.Domain {
	d, ok := l.m.Domain(l.domains[n])
	if !ok {
		return nil
	}
	return d
}

// placeholders are what files have in place of a domain's own names and keys.
func (l *life) placeholders() map[string]string {
	all := map[string]string{"{another sender's key}": quoted(anotherSendersKey())}
	for n := range l.domains {
		d, of := l.domain(n), ""
		if d == nil {
			continue
		}
		if n > 0 {
			of = d.Tenant + " "
		}
		for i, r := range d.CustomerRecords() {
			word := string(r.Purpose)
			switch r.Purpose {
			case state.PurposeWildcard:
				continue // Its value is {dkim3}.
			case state.PurposeDelegation:
				word = fmt.Sprint("ns", i+1)
			case state.PurposeDKIM:
				word = fmt.Sprint("dkim", i+1)
			}
			all["{"+of+word+"}"], all["{"+of+word+" without dot}"] = r.Value, strings.TrimSuffix(r.Value, ".")
		}
		for _, k := range d.Ring().Keys {
			word := fmt.Sprint(of, "key", k.ID)
			all["{"+word+"}"], all["{"+word+" cut}"] = quoted(k.Payload), quoted(k.Payload[:255])
			all["{"+word+" text}"], all["{"+word+" rest}"] = k.Payload, quoted(k.Payload[255:])
			all["{"+word+" with quotes}"] = `"\"" "` + k.Payload[:255] + `" "\" \"" "` + k.Payload[255:] + `" "\""`
			all["{"+word+" with backslashes}"] = quoted(strings.ReplaceAll(k.Payload, ";", `\\;`))
		}
	}
	return all
}

// quoted is a text as strings of a TXT record.
func quoted(text string) string {
	var parts []string
	for len(text) > 255 {
		parts, text = append(parts, `"`+text[:255]+`"`), text[255:]
	}
	return strings.Join(append(parts, `"`+text+`"`), " ")
}

// pass lets time go on, and takes the steps of keys that become due. Each name server answers with all
// that is committed.
func (l *life) pass(d time.Duration) {
	until := l.at + int64(d/time.Second)
	for range 1000 {
		due := l.m.DueTasksAfter(state.DueTask{}, 64, until)
		taken := len(due) == 0
		var refused *apply.Rejection
		for _, task := range due {
			l.at = max(l.at, l.domainAt(task.Domain).DueAt)
			if r := l.take(task); r != nil { // perhaps the steps before it changed the ring
				refused = r
				continue
			}
			taken = true
		}
		if !taken && l.stuck == "" {
			l.stuck = "a step is due, and always refused: " + refused.Message
		}
		if len(due) == 0 || !taken {
			l.at = until
			return
		}
	}
	panic(l.name + ": steps of keys never end")
}

func (l *life) domainAt(id state.ID) *state.Domain {
	d, ok := l.m.Domain(id)
	if !ok {
		return &state.Domain{}
	}
	return d
}

func (l *life) take(task state.DueTask) *apply.Rejection {
	if task.Expire {
		l.at = max(l.at, l.domainAt(task.Domain).DeleteAt)
		return l.do(state.ExpireDomain{ID: task.Domain})
	}
	c := state.StepKey{Domain: task.Domain, Step: task.Step}
	switch c.Step.Kind {
	case keys.StepRevoke:
		c.Step.Usage = &keys.Usage{Complete: true, SignersSwitched: true}
	case keys.StepPublish:
		d := l.domainAt(task.Domain)
		place, err := d.Ring().NextPlacement(task.Step.Algorithm, l.at)
		if err != nil {
			return &apply.Rejection{Message: err.Error()}
		}
		m := l.material(place, d.Mode)
		c.Material = &m
	}
	return l.do(c)
}
