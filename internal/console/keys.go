package console

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"authd/api"
)

// keyPicture shows the keys of a domain as bars over time. What is right of today is the plan.
type keyPicture struct {
	signs  bool
	Rows   []keyRow
	Ticks  []tick
	TodayX string // a place: "51.2%"
	From   time.Time
	To     time.Time

	Warning string // about compromised keys that the domain no longer has
}

type keyRow struct {
	Selector  string
	Algorithm string // where the domain signs with several
	Badge     badge
	Bars      []bar
	AltText   string // the same for those who do not see it
	NextStep  string
	Warning   string // the key is compromised and still verifies
	IsNextDue bool   // the next thing that happens
	IsRemoved bool
}

// bar is one stage of a key.
type bar struct {
	Class, X, Width string
	IsThin          bool   // it counts no more
	Label           string // and where it begins
	LabelClass      string
	LabelX          string
}

type tick struct{ X, Text string }

// keySpan is a stage of a key, from a moment to another.
type keySpan struct {
	stage    string
	from, to time.Time
}

const (
	mostRows   = 8
	labelShare = 0.11 // of the picture's width that a label needs
	longBack   = 105 * 24 * time.Hour
	shortBack  = 2 * 24 * time.Hour
)

// drawKeys makes the picture of a timeline. signs: keys of the domain sign now, and not only once its records are there.
func drawKeys(t api.Timeline, signs bool, now time.Time) keyPicture {
	p := keyPicture{signs: signs, Warning: keyWarning(t.Compromised, 0, now)}
	back := min(max(durationOf(t.Policy.Period)*7/6, shortBack), longBack)
	p.From, p.To = now.Add(-back), now.Add(back)
	if born := bornAt(t); born.After(p.From) { // of a young domain the plan is more than the past
		p.From = born.Add(-back / 12).In(now.Location())
		p.To = p.From.Add(2 * back)
	}
	if back == longBack {
		p.From = midnight(p.From.AddDate(0, 0, 1-p.From.Day()))
	}
	p.Ticks, p.TodayX = p.ticks(), p.place(now)
	several := map[string]bool{}
	for _, k := range t.Keys {
		several[k.Algorithm] = true
	}
	for _, k := range goneKeys(t) {
		if k.spans[len(k.spans)-1].from.After(p.From) {
			p.Rows = append(p.Rows, p.row(k, now))
		}
	}
	keys := slices.Clone(t.Keys)
	slices.SortStableFunc(keys, func(a, b api.Key) int { return a.CreatedAt.Compare(b.CreatedAt) })
	var soonest time.Time
	soon := -1
	for _, k := range keys {
		row := p.row(drawnKey{k.Selector, k.Stage, spansOf(k, t)}, now)
		if len(several) > 1 {
			row.Algorithm = k.Algorithm
		}
		var at time.Time
		switch row.NextStep, at = nextOf(k, t, now); {
		case signs || k.Stage != "active" && k.NextStep != "activate":
		case k.Stage == "active":
			row.NextStep, at = "Signs when the domain can", time.Time{}
		default:
			row.NextStep, at = "Waits", time.Time{}
		}
		row.Warning = keyWarning(t.Compromised, k.ID, now)
		if at.After(now) && (soon < 0 || at.Before(soonest)) {
			soon, soonest = len(p.Rows), at
		}
		p.Rows = append(p.Rows, row)
	}
	if soon >= 0 {
		p.Rows[soon].IsNextDue = true
	}
	p.Rows = p.Rows[max(0, len(p.Rows)-mostRows):]
	return p
}

// keyWarning says until when the key with the given ID verifies, or returns "" if c does not list it.
func keyWarning(c *api.Compromise, id uint32, now time.Time) string {
	if c == nil {
		return ""
	}
	i := slices.IndexFunc(c.Keys, func(k api.CompromisedKey) bool { return k.ID == id })
	switch {
	case i < 0:
		return ""
	case c.Keys[i].Exposure == "pasted":
		return "Compromised. Verifies until the customer deletes its record."
	case c.Keys[i].Until == nil:
		return "Compromised. Verifies, and no end is known yet."
	}
	return "Compromised. May verify until " + timed(now, c.Keys[i].Until.Format(time.RFC3339)) + "."
}

// bornAt is when the first key was made, as far as it is known.
func bornAt(t api.Timeline) (born time.Time) {
	for _, k := range t.Keys {
		if born.IsZero() || k.CreatedAt.Before(born) {
			born = k.CreatedAt
		}
	}
	if len(t.Changes) > 0 && (born.IsZero() || t.Changes[0].Time.Before(born)) {
		return t.Changes[0].Time
	}
	return born
}

// spansOf are the stages of a key: what was, and what is planned.
func spansOf(k api.Key, t api.Timeline) []keySpan {
	never := t.At.Add(100 * 365 * 24 * time.Hour)
	next := switchAt(k.Algorithm, t)
	or := func(at *time.Time, planned time.Time) time.Time {
		if at != nil {
			return *at
		}
		if planned.IsZero() {
			return never
		}
		return planned
	}
	signs := or(k.ActivatedAt, next)
	var retires time.Time
	switch k.Stage {
	case "standby":
		retires = signs.Add(durationOf(t.Policy.Period))
	case "active":
		retires = or(nil, next) // a key that came back has an earlier RetiredAt
	default:
		retires = or(k.RetiredAt, time.Time{})
	}
	revoked := retires.Add(durationOf(t.Policy.SignerCacheTTL) + durationOf(t.Policy.RetireInterval))
	if k.Stage == "retired" && k.DueAt != nil {
		revoked = *k.DueAt
		if revoked.Before(t.At) {
			revoked = t.At // it waits for something
		}
	}
	revoked = or(k.RevokedAt, revoked)
	gone := revoked.Add(durationOf(t.Policy.RevokedPeriod))
	if k.Stage == "revoked" {
		gone = or(k.DueAt, gone)
		retires = or(k.RetiredAt, revoked) // a standby may be revoked too
		if k.ActivatedAt == nil {
			signs = retires
		}
	}
	return []keySpan{{"standby", k.CreatedAt, signs}, {"active", signs, retires}, {"retired", retires, revoked}, {"revoked", revoked, gone}}
}

// switchAt is when the next key of an algorithm is to sign; zero: that is not known.
func switchAt(algorithm string, t api.Timeline) time.Time {
	for _, k := range t.Keys {
		if k.Algorithm == algorithm && k.Stage == "standby" && k.NextStep == "activate" && k.DueAt != nil {
			if k.DueAt.Before(t.At) {
				return t.At
			}
			return *k.DueAt
		}
	}
	return time.Time{}
}

// nextOf says what happens to a key next, and when.
func nextOf(k api.Key, t api.Timeline, now time.Time) (string, time.Time) {
	switch {
	case k.Stage == "standby" && k.NextStep == "activate" && k.DueAt != nil && k.DueAt.After(now):
		return "Signs from " + when(now, *k.DueAt), *k.DueAt
	case k.Stage == "standby" && k.NextStep == "confirm":
		return "Waits until all nodes have it", time.Time{}
	case k.Stage == "standby":
		return "Waits", time.Time{}
	case k.Stage == "active":
		if at := switchAt(k.Algorithm, t); at.After(now) {
			return "Retires " + onDay(now, at), at
		}
		return "Signs until the next key can", time.Time{}
	case k.Stage == "retired" && k.DueAt != nil && k.DueAt.After(now):
		return "Revoked " + onDay(now, *k.DueAt), *k.DueAt
	case k.Stage == "retired":
		return "Still in use", time.Time{}
	case k.DueAt != nil && k.DueAt.After(now):
		return "Gone " + onDay(now, *k.DueAt), *k.DueAt
	}
	return "", time.Time{}
}

// drawnKey is a key as a row shows it.
type drawnKey struct {
	selector, stage string
	spans           []keySpan
}

// goneKeys are those that the domain no longer has, as its changes tell. A selector may have had several.
func goneKeys(t api.Timeline) (gone []drawnKey) {
	open := map[string]*drawnKey{}
	for _, e := range t.Changes {
		var k api.KeyEvent
		if !strings.HasPrefix(e.Type, "key.") || json.Unmarshal(e.Data, &k) != nil || k.Selector == "" {
			continue
		}
		one := open[k.Selector]
		if one == nil {
			one = &drawnKey{selector: k.Selector, spans: []keySpan{{"standby", t.Changes[0].Time, e.Time}}}
			open[k.Selector] = one
		}
		last := &one.spans[len(one.spans)-1]
		switch e.Type {
		case "key.published":
			*one = drawnKey{selector: k.Selector, spans: []keySpan{{"standby", e.Time, e.Time}}}
		case "key.activated", "key.retired", "key.revoked":
			stage := map[string]string{"key.activated": "active", "key.retired": "retired", "key.revoked": "revoked"}[e.Type]
			if last.to = e.Time; last.stage != stage {
				one.spans = append(one.spans, keySpan{stage, e.Time, e.Time})
			}
		case "key.removed":
			last.to = e.Time
			one.stage = "gone"
			gone = append(gone, *one)
			delete(open, k.Selector)
		}
	}
	return gone
}

// row places a key's stages on the picture.
func (p *keyPicture) row(k drawnKey, now time.Time) keyRow {
	out := keyRow{Selector: k.selector, Badge: keyMark(k.stage)}
	if k.stage == "gone" {
		out.IsRemoved, out.NextStep = true, "Gone since "+when(now, k.spans[len(k.spans)-1].to)
	}
	var texts []string
	for _, s := range k.spans {
		from, to := p.share(s.from), p.share(s.to)
		if !s.to.After(s.from) || to <= from {
			continue
		}
		texts = append(texts, fmt.Sprintf("%s from %s", s.stage, s.from.In(now.Location()).Format("2 January")))
		b := bar{Class: s.stage, X: percent(from), Width: percent(to - from), IsThin: s.stage == "revoked"}
		current := s.stage == "active" && !s.from.After(now) && s.to.After(now)
		if current {
			b.Class, b.LabelClass, b.Label = "active now", "on-now", "Signs now"
			if !p.signs {
				b.Label = "Does not sign yet"
			}
		} else if s.stage == "active" && !s.to.After(now) {
			b.LabelClass, b.Label = "on-active", "Signed"
		} else if s.stage == "active" {
			b.LabelClass, b.Label = "on-active", "Signs"
		} else if s.stage == "standby" {
			b.Label = "Standby"
		}
		today := p.share(now)
		switch { // beside the line of today, and not across it
		case from < today && today < to && to-today >= labelShare:
			b.LabelX = percent(today)
		case from < today && today < to && today-from >= labelShare, (today <= from || today >= to) && to-from >= labelShare:
			b.LabelX = percent(from)
		default:
			b.Label = ""
		}
		out.Bars = append(out.Bars, b)
	}
	out.AltText = cmp.Or(strings.Join(texts, ", "), "no dates in this picture")
	return out
}

// share is how far right a moment lies, from 0 to 1.
func (p *keyPicture) share(at time.Time) float64 {
	return min(max(at.Sub(p.From).Seconds()/p.To.Sub(p.From).Seconds(), 0), 1)
}

func (p *keyPicture) place(at time.Time) string { return percent(p.share(at)) }

// midnight is when a moment's day began.
func midnight(t time.Time) time.Time {
	return time.Date(t.Year(), t.Month(), t.Day(), 0, 0, 0, 0, t.Location())
}

func percent(share float64) string { return fmt.Sprintf("%.1f%%", 100*share) }

// ticks are the months of the picture, or weeks or days.
func (p *keyPicture) ticks() (out []tick) {
	at := midnight(p.From)
	step, layout := func(t time.Time) time.Time { return t.AddDate(0, 0, 1) }, "2 Jan"
	switch span := p.To.Sub(p.From); {
	case span > 70*24*time.Hour:
		at, layout = at.AddDate(0, 0, 1-at.Day()), "Jan"
		step = func(t time.Time) time.Time { return t.AddDate(0, 1, 0) }
	case span > 8*24*time.Hour:
		step = func(t time.Time) time.Time { return t.AddDate(0, 0, 7) }
	}
	for ; at.Before(p.To); at = step(at) {
		if share := p.share(at); !at.Before(p.From) && share < 0.96 {
			out = append(out, tick{percent(share), at.Format(layout)})
		}
	}
	return out
}
