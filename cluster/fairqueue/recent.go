package fairqueue

import (
	"math"
	"time"
)

// Recent counts how many turns each share had lately. A share that had more than its part waits until the others had theirs, whatever it
// needs: anybody may say that all of their keys were stolen, again and again. Not safe for concurrent use.
type RecentUsage map[string]recent

type recent struct {
	turns float64
	at    time.Time // when turns was right: half of them are forgotten after recentLife
}

const (
	recentTurns = 30 // lately, before others go first
	recentLife  = 10 * time.Minute
	mostRecent  = 10_000 // of shares, before the oldest are forgotten
)

func (s recent) now(now time.Time) float64 {
	return s.turns * math.Exp2(-now.Sub(s.at).Seconds()/recentLife.Seconds())
}

// Took counts a turn of a share.
func (r RecentUsage) Record(share string, now time.Time) {
	if len(r) >= mostRecent {
		for name, one := range r {
			if one.now(now) < 1 {
				delete(r, name)
			}
		}
	}
	r[share] = recent{r[share].now(now) + 1, now}
}

// Over says whether a share had more than its part.
func (r RecentUsage) OverQuota(share string, now time.Time) bool {
	return r[share].now(now) > recentTurns
}
