package keys

import (
	"testing"

	"pgregory.net/rapid"
)

// The tests in test/keymodel explore the rules themselves.

func TestDueAgreesWithNext(t *testing.T) {
	timing := Timing{Cache: 7, PropagationTimeout: 2, Grace: 3, Lease: 5, Transit: 11}
	rapid.Check(t, func(t *rapid.T) {
		past := func() Time { return Time(rapid.IntRange(80, 100).Draw(t, "time")) }
		r := Ring{Used: rapid.Bool().Draw(t, "used")}
		f := Facts{Now: 100, RotateBefore: past(), Servers: Watermark{{99, past()}}}
		for range 3 {
			stage := Stage(rapid.IntRange(0, 3).Draw(t, "stage"))
			r.Slots = append(r.Slots, Slot{Stage: stage, Since: past(), Stolen: rapid.Bool().Draw(t, "leaked")})
			f.Reach = append(f.Reach, rapid.SampledFrom([]Reach{Reachable, Missing, Pasted}).Draw(t, "link"))
		}
		got, want := r.Due(f, timing), Never
		for ; f.Now < 200 && want == Never; f.Now++ {
			if step, ok := r.Next(&f, timing); ok && step.To != NextKey {
				want = f.Now
			}
		}
		if got != want {
			t.Fatalf("Due() = %d, want %d", got, want)
		}
	})
}

func TestWatermarkIsShortAndNeverEarly(t *testing.T) {
	const keep = 3600
	for _, gaps := range [][]Time{{1}, {0, 1}, {15}, {1, 28}, {1, 1, 1, 1, 500}} {
		var w, all Watermark
		for i, now := 0, Time(1); now < 3*keep; i++ {
			now += gaps[i%len(gaps)]
			m := Mark{now, Time(i + 1)}
			w, all = w.Add(m, keep), append(all, m)
			got := w.AsOf(now - keep)
			least, most := all.AsOf(now-keep-keep/watermarkResolution), all.AsOf(now-keep)
			if got < least || got > most {
				t.Fatalf("gaps %v, time %d: AsOf(now-keep) = %d, want %d to %d", gaps, now, got, least, most)
			}
			if got, want := w.AsOf(now), all.AsOf(now); got != want {
				t.Fatalf("gaps %v, time %d: AsOf(now) = %d, want %d", gaps, now, got, want)
			}
			if limit := 2*watermarkResolution + 4; len(w) > limit {
				t.Fatalf("gaps %v, time %d: %d marks, want at most %d", gaps, now, len(w), limit)
			}
		}
		if w.Add(Mark{Never - 1, 1}, keep).UpTo() != all.UpTo() {
			t.Error("the watermark moved back")
		}
	}
}
