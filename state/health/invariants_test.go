package health

import (
	"math/rand/v2"
	"slices"
	"testing"

	"authd/internal/testenv"
)

// violation returns the first invariant that w breaks, or "".
func (w *world) violation() string {
	list := w.ShownProblems()
	counts := func(f fact) bool { return f.Result == Good || f.Result == Partial || f.unconfirmed }
	reachesKey := slices.ContainsFunc(w.subjects, func(s Subject) bool {
		f := w.get(s)
		hasKey := f.CopyOf == 0 && !w.zoneDown || f.CopyOf != 0 && f.CopyOf == HashKey(w.key)
		return (s == k1 || s >= ns1) && counts(f) && hasKey
	})
	isSafe := w.verified && !w.suspended && !w.foreign && !w.keyless && reachesKey && counts(w.get(from))
	isNotGood := func(s Subject) bool { return w.get(s).Result != Good }
	isEndless := func(p Problem) bool { return p.Code == "" || p.Responsible == Nobody && p.Until <= w.now }
	isStolen := func(p Problem) bool { return p.Code == CodeStolenKeyPublished }
	fresh := w.Health
	fresh.Assess(w.env())
	resumed, env := w.Health, w.env()
	env.Suspended = false
	resumed.Assess(env)
	switch {
	case list.Status() == Ready && !w.sends():
		return "ready, but mail is not sent"
	case list.Status() == Ready && slices.ContainsFunc(w.subjects, isNotGood):
		return "ready, but a record is not good"
	case list.CanSend() != w.sends():
		return "CanSend differs from Blocker"
	case w.sends() && !isSafe:
		return "mail is sent that cannot pass"
	case !slices.Equal(list, fresh.ShownProblems()):
		return "the stored problems are out of date"
	case !slices.Equal(w.Problems(), resumed.Problems()):
		return "a suspension changes the stored problems"
	case w.lastEvent.Status() != list.Status() || w.lastEvent.CanSend() != list.CanSend():
		return "a change had no event"
	case slices.ContainsFunc(list, isEndless):
		return "a problem has no code, or a wait has no end"
	case w.stolen && w.CopyAt(k1) != 0 && !slices.ContainsFunc(list, isStolen):
		return "a stolen copy is hidden"
	}
	return ""
}

// followRemedies lets the responsible party do only what the first problem says, again and again.
// It reports whether the domain becomes ready.
func (w world) followRemedies() bool {
	for range 20 {
		if w.ShownProblems().Status() == Ready {
			return true
		}
		switch p := w.ShownProblems()[0]; {
		case p.Code == CodeDomainDeleting:
			w.deleting = false
		case p.Responsible == Nobody:
			w.wait(p.Until - w.now)
		case p.Responsible == Customer && p.Code == silent.Advice.Code:
			w.set(good, Servers)
		case p.Responsible == Customer:
			w.set(good, p.Subject)
		case p.Code == CodeTenantSuspended:
			w.suspended = false
		case p.Code == CodeNameTaken:
			w.nameTaken = false
		case p.Code == CodeFromOutsideScope:
			w.subjects = w.subjects[:len(w.subjects)-1]
		case p.Code == CodePlatformZoneDown:
			w.zoneDown = false
		case p.Code == CodeKeyDelayed:
			w.keyless = false
		case p.Code == CodeOutboundDNSBlocked:
			w.firewall = false
		}
		w.store().verify()
	}
	return false
}

func TestEveryInput(t *testing.T) {
	confirmed := func(f Finding) fact { return fact{Finding: f, since: start - 1} }
	unconfirmed := func(f Finding) fact { return fact{Finding: f, since: start - 1, unconfirmed: true} }
	plain := []fact{{}, {Finding: good}, confirmed(missing), unconfirmed(missing)}
	record := append(slices.Clip(plain), confirmed(partial), unconfirmed(partial),
		fact{Finding: good, assumed: true, since: start}, fact{Finding: good, failureCachedUntil: start + 600})
	key := append(slices.Clip(record), fact{Finding: copyOf(key1)}, fact{Finding: copyOf(key2)})
	choices := map[Subject][]fact{
		k1: key, k2: key, ns1: record, ns2: record, Bounce: plain[1:3], from: plain,
		Servers: {{Finding: good}, confirmed(silent), unconfirmed(silent)},
	}
	stride := 1
	if !testenv.Integration {
		stride = 101
	}
	counts := map[Status]int{}
	for _, subjects := range [][]Subject{{k1, k2, Bounce, from}, delegated} {
		initial := *newWorld(subjects)
		for i := 0; ; i += stride {
			rest := i
			pick := func(n int) int {
				digit := rest % n
				rest /= n
				return digit
			}
			w := initial
			for _, s := range append([]Subject{Servers}, subjects...) {
				f := choices[s][pick(len(choices[s]))]
				f.Subject = s
				w.observation.set(f)
				if f.Result != unchecked {
					w.set(f.Finding, s)
				}
			}
			flags := []*bool{&w.stolen, &w.keyless, &w.firewall, &w.zoneDown, &w.foreign}
			if subjects[0] == ns1 {
				flags[0] = &w.nameTaken
			}
			for _, flag := range flags {
				*flag = pick(2) == 1
			}
			state := pick(4)
			w.verified, w.suspended, w.deleting = state < 2, state == 1, state == 2
			w.blind = w.firewall
			if rest > 0 {
				break
			}
			counts[w.store().Problems().Status()]++
			if !w.followRemedies() {
				t.Fatalf("the remedies do not help: %+v", w)
			}
			for _, seconds := range []int64{0, minute, hour, silenceTimeout} {
				if v := w.wait(seconds).violation(); v != "" {
					t.Fatalf("%s: %+v", v, w)
				}
			}
		}
	}
	t.Log(counts)
}

func TestHistories(t *testing.T) {
	r := rand.New(rand.NewPCG(testenv.Get(t, 1), 1))
	runs := 1500
	if !testenv.Integration {
		runs = 150
	}
	for i := range runs {
		w := newWorld([][]Subject{cnames, delegated}[i%2])
		if i%3 == 0 {
			w.imported()
		}
		for range 100 {
			before, encoded := *w, w.encode()
			w.takeRandomStep(t, r)
			if w.sends() != before.sends() && w.events == before.events {
				t.Fatalf("the action changed without an event: %+v", w)
			}
			if v := w.violation(); v != "" {
				t.Fatalf("%s: %+v", v, w)
			}
			if h, _, err := decode(string(encoded)); err != nil || !h.Equal(&before.Health) {
				t.Fatalf("the previous version is now %+v, but its encoding holds %+v, %v", before.Health, h, err)
			}
			// One scheduled check that finds nothing neither stops a ready domain nor starts a
			// blocked one.
			blip := *w
			sends := blip.set(missing, w.subjects...).scan().sends()
			if w.ShownProblems().Status() == Ready && !sends || !w.sends() && sends {
				t.Fatalf("one bad check changed the action: %+v", w)
			}
		}
	}
}

func (w *world) takeRandomStep(t *testing.T, r *rand.Rand) {
	switch s := w.subjects[r.IntN(len(w.subjects))]; r.IntN(9) {
	case 0, 1:
		w.set([]Finding{good, good, partial, missing}[r.IntN(4)], s)
		if s.IsKeyOrNSRecord() && s < ns1 && r.IntN(4) == 0 {
			w.set(copyOf(w.key), s)
		}
	case 2:
		w.firewall, w.braked = r.IntN(6) == 0, r.IntN(6) == 0
		w.set([]Finding{good, good, good, silent}[r.IntN(4)], Servers)
	case 3:
		for _, flag := range []*bool{&w.suspended, &w.zoneDown, &w.keyless, &w.stolen} {
			*flag = r.IntN(9) == 0
		}
		if r.IntN(4) == 0 {
			w.key += "CCCC"
		}
		w.store()
	case 4, 5:
		w.wait([]int64{minute, ConfirmAfter, hour, LostAfter}[r.IntN(4)])
	default:
		requested, wasVerified := r.IntN(3) == 0, w.verified
		if n := w.check(requested).writes; w.verified == wasVerified && w.check(requested).writes != n {
			t.Fatalf("the same check was written twice: %+v", w)
		}
	}
}
