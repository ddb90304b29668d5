package health

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"authd/internal/testenv"
	"authd/keys"
	"authd/state/internal/codec"
)

const (
	start      = 500_000 * hour
	key1, key2 = "v=DKIM1; p=AAAA", "v=DKIM1; p=BBBB"
)

var (
	k1, k2, k3 = KeyRecord(0), KeyRecord(1), KeyRecord(2)
	ns1, ns2   = Delegation(0), Delegation(1)
	from       = FromName(0)

	records   = []Subject{k1, k2, k3, Bounce, Tracking}
	cnames    = append(slices.Clip(records), from)
	delegated = []Subject{ns1, ns2, from}

	good    = Finding{Result: Good}
	partial = Finding{Result: Partial, Advice: Advice{Code: "record-not-on-all-nameservers"}, TTL: 600}
	missing = bad(CodeRecordMissing)
	strict  = bad("dmarc-strict-alignment")
	silent  = bad("nameservers-unreachable")
)

func bad(code string) Finding   { return Finding{Result: Bad, Advice: Advice{Code: code}, TTL: 600} }
func copyOf(key string) Finding { return Finding{Result: Good, CopyOf: HashKey(key), TTL: 900} }

// A world is one domain, its customer's DNS, the leader and the rest of the state machine. The key
// in the first slot signs once the domain is verified.
type world struct {
	Health
	subjects []Subject
	dns      [firstDelegation + 2]Finding
	key      string

	verified, queried, deleting, suspended bool
	keyless, stolen, zoneDown              bool
	nameTaken, foreign, firewall, braked   bool

	now            int64
	events, writes int
	lastEvent      Problems
}

func newWorld(subjects []Subject) *world {
	w := &world{subjects: subjects, key: key1, now: start}
	return w.set(good, Servers).set(good, subjects...).store()
}

func (w *world) env() *Env {
	env := &Env{Now: w.now, MaxTTL: 168 * hour, Verified: w.verified, Deleting: w.deleting, Suspended: w.suspended}
	env.KeyNow = keys.Time(w.now)
	env.DeleteAt = start + 10_000*hour
	env.Items = make([]Item, len(w.subjects))
	for i, s := range w.subjects {
		item := Item{Subject: s, MayBeCached: w.queried && s != from, Needed: s.IsKeyOrNSRecord(), ZoneDown: w.zoneDown}
		item.KeySigns = w.verified && !w.keyless && (s == k1 || s >= ns1)
		item.KeyStolen = w.stolen && s.IsKeyOrNSRecord()
		if s == k1 {
			item.Key = w.key
		}
		if s == from && w.foreign {
			item.OutsideScope, env.ScopeLabelCount = true, 2
		}
		env.Items[i] = item
	}
	return env
}

func (w *world) set(f Finding, subjects ...Subject) *world {
	for _, f.Subject = range subjects {
		w.dns[f.Subject] = f
	}
	return w
}

// turnOn sets a flag of w.
func (w *world) turnOn(flag *bool) *world {
	*flag = true
	return w.store()
}

func (w *world) imported() *world {
	w.Assume(w.subjects[0], 0, w.now)
	w.Assume(from, 0, w.now)
	return w.turnOn(&w.verified)
}

func (w *world) store() *world {
	w.queried = w.queried || w.verified
	w.Assess(w.env())
	if w.lastEvent.Differs(w.ShownProblems()) {
		w.events++
		w.lastEvent = w.ShownProblems()
	}
	return w
}

func (w *world) check(requested bool) *world {
	c := Check{Findings: []Finding{w.dns[Servers]}, Blind: w.firewall, CountsAtOnce: requested, MayConfirm: !w.braked}
	if w.firewall {
		c.Findings = nil
	}
	for _, s := range w.subjects {
		c.Findings = append(c.Findings, w.dns[s])
	}
	old := w.Health
	switch out := w.Record(&c, w.env()); {
	case out.EndsOwnership && w.verified:
		w.verified = false
	case out.ProvesOwnership && !w.verified && !w.deleting && !w.nameTaken:
		w.verified = true
	case w.Equal(&old):
		return w
	}
	w.writes++
	return w.store()
}

func (w *world) verify() *world  { return w.check(true) }
func (w *world) scan() *world    { return w.check(false) }
func (w *world) confirm() *world { return w.scan().wait(ConfirmAfter).scan() }

func (w *world) wait(seconds int64) *world {
	end := w.now + seconds
	for due := w.problems.Deadline(); w.now < due && due <= end; due = w.problems.Deadline() {
		w.now = due
		w.store()
	}
	w.now = end
	return w
}

func (w *world) sends() bool {
	_, isBlocked := w.ShownProblems().Blocker(from)
	return !isBlocked
}

func TestCases(t *testing.T) {
	for _, tt := range []struct {
		name     string
		subjects []Subject
		want     string // the action, and the status and first problem of the last event
		run      func(*world)
	}{
		{"strict policy above a delegation", delegated, "stop needs_customer dmarc-strict-alignment",
			func(w *world) { w.set(strict, from).verify() }},
		{"strict policy added later", delegated, "stop needs_customer dmarc-strict-alignment",
			func(w *world) { w.verify().set(strict, from).confirm() }},
		{"two pasted keys, imported", cnames, "send needs_customer key-copied",
			func(w *world) { w.imported().set(copyOf(key1), k1).set(copyOf(key2), k2).set(missing, k3).verify() }},
		{"pasted key, new customer", cnames, "stop needs_customer key-copied",
			func(w *world) { w.set(copyOf(key1), k1).set(missing, k2, k3).verify() }},
		{"a copy keeps ownership", cnames, "send needs_customer key-copied",
			func(w *world) { w.verify().set(copyOf(key1), k1).set(missing, k2, k3).verify().wait(LostAfter).scan() }},
		{"import before its first check", cnames, "send waiting not-checked-yet",
			func(w *world) { w.imported() }},
		{"import that is never checked", cnames, "send needs_operator check-delayed",
			func(w *world) { w.imported().wait(checkTimeout) }},
		{"verify finds an imported key unusable", cnames, "stop needs_customer key-malformed",
			func(w *world) { w.imported().set(bad("key-malformed"), k1).verify() }},
		{"pasted key is stolen", cnames, "stop needs_customer stolen-key-published",
			func(w *world) { w.set(copyOf(key2), k1).verify().turnOn(&w.stolen) }},
		{"records just deleted", cnames, "send waiting record-missing",
			func(w *world) { w.verify().set(missing, records...).scan().wait(ConfirmAfter - 1).scan() }},
		{"verify finds no record", cnames, "stop needs_customer record-missing",
			func(w *world) { w.verify().set(missing, records...).verify() }},
		{"active key's record deleted", cnames, "stop needs_customer record-missing",
			func(w *world) { w.verify().set(missing, k1).confirm() }},
		{"record restored", cnames, "send waiting old-answer-cached",
			func(w *world) { w.verify().set(missing, k1).verify().set(good, k1).scan().wait(599) }},
		{"record restored, caches expire", cnames, "send ready",
			func(w *world) { w.verify().set(missing, k1).verify().set(good, k1).scan().wait(660) }},
		{"one bad answer", cnames, "send ready",
			func(w *world) { w.verify().set(missing, k1).scan().set(good, k1).wait(minute).scan() }},
		{"one stale name server", cnames, "send needs_customer record-not-on-all-nameservers",
			func(w *world) { w.verify().set(partial, records...).confirm() }},
		{"stale server proves nothing", cnames, "stop needs_customer record-not-on-all-nameservers",
			func(w *world) { w.set(partial, records...).verify() }},
		{"own firewall, new domain", cnames, "stop needs_operator outbound-dns-blocked",
			func(w *world) { w.turnOn(&w.firewall).scan() }},
		{"own firewall, working domain", cnames, "send ready",
			func(w *world) { w.verify().turnOn(&w.firewall).scan().wait(99 * hour).scan() }},
		{"silent for hours", cnames, "send needs_customer nameservers-unreachable",
			func(w *world) { w.verify().set(silent, Servers).confirm().wait(23 * hour) }},
		{"silent for a day", cnames, "stop needs_customer nameservers-unreachable",
			func(w *world) { w.verify().set(silent, Servers).confirm().wait(silenceTimeout) }},
		{"held by the brake", cnames, "send needs_operator check-delayed",
			func(w *world) { w.verify().turnOn(&w.braked).set(missing, k1, k2, k3).scan().wait(99 * hour).scan() }},
		{"split delegation", delegated, "stop needs_customer ns-extra-nameservers",
			func(w *world) { w.set(bad("ns-extra-nameservers"), ns1, ns2).verify() }},
		{"one NS record of two", delegated, "send needs_customer record-missing",
			func(w *world) { w.set(missing, ns1).verify() }},
		{"first key propagates", cnames, "stop waiting key-not-ready",
			func(w *world) { w.turnOn(&w.keyless).verify().wait(keyTimeout - 1) }},
		{"dead node holds the first key", cnames, "stop needs_operator key-delayed",
			func(w *world) { w.turnOn(&w.keyless).verify().wait(keyTimeout) }},
		{"platform zone down", cnames, "stop needs_operator platform-zone-down",
			func(w *world) { w.verify().turnOn(&w.zoneDown) }},
		{"an address outside the scope", delegated, "stop needs_operator from-outside-scope",
			func(w *world) { w.verify().turnOn(&w.foreign) }},
	} {
		w := newWorld(tt.subjects)
		tt.run(w)
		got := fmt.Sprint(map[bool]string{true: "send ", false: "stop "}[w.sends()], w.lastEvent.Status())
		if len(w.lastEvent) > 0 {
			got += " " + w.lastEvent[0].Code
		}
		if got != tt.want {
			t.Errorf("%s: got %q, want %q", tt.name, got, tt.want)
		}
	}
}

func TestLink(t *testing.T) {
	const m, l, p, half = keys.Missing, keys.Reachable, keys.Pasted, keys.Partial
	withTTL := func(ttl uint32) Finding { return Finding{Result: Bad, Advice: missing.Advice, TTL: ttl} }
	for _, tt := range []struct {
		name      string
		findings  []Finding
		requested bool
		want      [3]keys.Reach // of a standby, an active and a retired key
		wantWait  int64         // of the standby, including the margin for clocks
	}{
		{"found before any key signed", nil, true, [3]keys.Reach{l, l, l}, 0},
		{"unconfirmed", []Finding{missing}, false, [3]keys.Reach{m, l, m}, 0},
		{"confirmed", []Finding{missing}, true, [3]keys.Reach{m, m, m}, 0},
		{"partial", []Finding{partial}, true, [3]keys.Reach{half, half, half}, 0},
		{"partly repaired", []Finding{withTTL(9000), partial}, false, [3]keys.Reach{half, half, half}, 9060},
		{"copy partly replaced", []Finding{copyOf(key1), partial}, true, [3]keys.Reach{half, half, half}, 960},
		{"copy", []Finding{copyOf(key1)}, true, [3]keys.Reach{m, p, p}, 0},
		{"copy of a former key", []Finding{copyOf(key2)}, true, [3]keys.Reach{m, m, m}, 0},
		{"one bad answer", []Finding{missing, good}, false, [3]keys.Reach{l, l, l}, 660},
		{"copy replaced", []Finding{copyOf(key1), good}, true, [3]keys.Reach{l, l, l}, 960},
		{"TTL lowered", []Finding{withTTL(9000), missing, good}, true, [3]keys.Reach{l, l, l}, 9060},
		{"repaired in steps", []Finding{withTTL(9000), partial, good}, false, [3]keys.Reach{l, l, l}, 9060},
		{"copy deleted first", []Finding{copyOf(key1), missing, good}, true, [3]keys.Reach{l, l, l}, 960},
		{"huge TTL", []Finding{withTTL(1 << 31), good}, true, [3]keys.Reach{l, l, l}, 168 * hour},
	} {
		w := newWorld(cnames).set(missing, records...).verify().set(good, records...).verify()
		for _, f := range tt.findings {
			w.set(f, k1).check(tt.requested)
		}
		var got [3]keys.Reach
		for i, stage := range []keys.Stage{keys.NextKey, keys.Active, keys.Retired} {
			got[i], _ = w.Reach(k1, stage, key1)
		}
		_, at := w.Reach(k1, keys.NextKey, key1)
		if wait := max(int64(at)-w.now, 0); got != tt.want || wait != tt.wantWait {
			t.Errorf("%s: links = %v after %d s, want %v after %d s", tt.name, got, wait, tt.want, tt.wantWait)
		}
	}
}

// TestReachWaitsForCaches tries every history of a few changes to a record. The oracle is a resolver
// that asked the worst server just before each change. No key may start to sign while that
// resolver cannot find it, and a correct record must count once the longest TTL has passed. A
// partial link must wait only for the answers from when most servers lacked the record.
func TestReachWaitsForCaches(t *testing.T) {
	const longestTTL = 9000
	numChanges := 4
	if !testenv.Integration {
		numChanges = 3
	}
	partialCopy, longMissing := partial, missing
	partialCopy.CopyOf = HashKey(key1)
	longMissing.TTL = longestTTL
	answers := map[string]Finding{
		"cname": good, "copy": copyOf(key1), "other-copy": copyOf(key2),
		"partial": partial, "partial-copy": partialCopy, "missing": missing, "long-missing": longMissing,
	}
	hasKey := func(answer string) bool { return answer == "cname" || answer == "copy" }

	var explore func(w world, history []string, deniedUntil, absentUntil int64)
	explore = func(w world, history []string, deniedUntil, absentUntil int64) {
		current := history[len(history)-1]
		for _, stage := range []keys.Stage{keys.NextKey, keys.Retired} {
			reach, from := w.Reach(k1, stage, key1)
			isUsable := current == "cname" || current == "copy" && stage == keys.Retired
			wait, minWait := max(int64(from)-w.now, 0), max(deniedUntil-w.now, 0)
			switch {
			case reach == keys.Partial:
				if current != "partial" || w.now+wait < absentUntil {
					t.Fatalf("%v: the %s key has a partial link after %d s", history, stage, wait)
				}
			case isUsable != (reach != keys.Missing):
				t.Fatalf("%v: the %s key has a link: %t, want %t", history, stage, !isUsable, isUsable)
			case isUsable && (wait < minWait || wait > longestTTL+keys.ClockSkewMargin):
				t.Fatalf("%v: the %s key waits for %d s, want %d s to the longest TTL", history, stage, wait, minWait)
			}
		}
		if len(history) > 2*numChanges {
			return
		}
		w.wait(ConfirmAfter)
		if !hasKey(current) {
			deniedUntil = max(deniedUntil, w.now+int64(answers[current].TTL))
		}
		if answers[current].Result == Bad {
			absentUntil = max(absentUntil, w.now+int64(answers[current].TTL))
		}
		for name, f := range answers {
			for _, check := range []string{"scan", "verify"} {
				next := w
				next.set(f, k1).check(check == "verify")
				explore(next, append(slices.Clip(history), check, name), deniedUntil, absentUntil)
			}
		}
	}
	explore(*newWorld(cnames).verify(), []string{"cname"}, 0, 0)
}

func TestEncodedSize(t *testing.T) {
	w := newWorld(cnames).verify().set(missing, k1).verify().set(good, k1).verify().wait(hour)
	if n := len(w.encode()); n > 10 {
		t.Errorf("a healthy domain takes %d bytes, want at most 10", n)
	}

	long := func(code string, n int) Advice {
		text := strings.Repeat("x", 200+n)
		return Advice{Code: code, Args: NewArgs(map[string]string{"value": text}), Observed: text}
	}
	var c Check
	for i := range 50 {
		c.Tips = append(c.Tips, long("tip", i))
	}
	c.Tips = append(c.Tips, long("preflight-existing-mx", 0))
	for i, s := range cnames {
		c.Findings = append(c.Findings, Finding{Subject: s, Result: Bad, Advice: long("record-proxied", i)})
	}
	w.Record(&c, w.env())
	first := w.store().Health
	if n := len(w.encode()); n > maxObservationSize || !slices.Contains(w.tips, c.Tips[50]) {
		t.Errorf("a hostile check takes %d bytes with the tips %v, want at most 2 KiB with the conflict", n, w.tips)
	}
	if w.Record(&c, w.env()); !w.Equal(&first) {
		t.Error("the same hostile check changed the observation again")
	}
	w.now++
	c.Findings[0].Advice = long("record-proxied", 9)
	if w.Record(&c, w.env()); w.ChangedAt() != first.ChangedAt() {
		t.Error("another wrong answer moved ChangedAt, so checks would never back off")
	}
}

func (h *Health) encode() []byte {
	c := codec.NewEncoder(nil)
	h.Code(&c)
	return c.Output()
}

func decode(s string) (h Health, rest string, err error) {
	c := codec.NewDecoder(s)
	h.Code(&c)
	return h, c.Rest(), c.Err()
}

func FuzzDecode(f *testing.F) {
	f.Add(newWorld(delegated).verify().encode())
	f.Add(newWorld(cnames).verify().set(copyOf(key1), k1).set(missing, k2).scan().encode())
	f.Fuzz(func(t *testing.T, data []byte) {
		h, _, err := decode(string(data))
		if err != nil {
			return
		}
		if again, rest, err := decode(string(h.encode())); err != nil || rest != "" || !again.Equal(&h) {
			t.Errorf("round trip of %+v = %+v, %q, %v", h, again, rest, err)
		}
		h.Assess(newWorld(cnames).env())
	})
}

// TestTransitions checks the table at the top of record.go.
func TestTransitions(t *testing.T) {
	doubted := func(f Finding) fact { return fact{Finding: f, unconfirmed: true} }
	for _, tt := range []struct {
		old              fact
		is               condition
		onPartial, onBad condition
	}{
		{fact{}, unseen, confirmedPartial, confirmedBad},
		{fact{Advice: missing.Advice}, renamed, confirmedPartial, confirmedBad},
		{fact{Finding: good, assumed: true}, assumed, unconfirmedPartial, unconfirmedBad},
		{fact{Finding: good}, setUp, unconfirmedPartial, unconfirmedBad},
		{fact{Finding: copyOf(key1)}, copied, unconfirmedPartial, unconfirmedBad},
		{doubted(partial), unconfirmedPartial, confirmedPartial, unconfirmedBad},
		{fact{Finding: partial}, confirmedPartial, confirmedPartial, unconfirmedBad},
		{doubted(missing), unconfirmedBad, confirmedPartial, confirmedBad},
		{fact{Finding: missing}, confirmedBad, confirmedPartial, confirmedBad},
	} {
		if got := tt.old.condition(); got != tt.is {
			t.Fatalf("condition of %+v = %d, want %d", tt.old, got, tt.is)
		}
		for found, want := range map[Finding]condition{
			good: setUp, copyOf(key1): copied, partial: tt.onPartial, missing: tt.onBad,
		} {
			w := newWorld(cnames).verify()
			old := tt.old
			old.Subject, old.since = k1, w.now
			w.observation.set(old)
			w.now += ConfirmAfter
			if got := w.set(found, k1).scan().get(k1).condition(); got != want {
				t.Errorf("condition %d, then %+v = %d, want %d", tt.is, found, got, want)
			}
		}
	}
}
