package fairqueue

import (
	"math"
	"time"
)

// Recent counts how many turns each share had lately. A share that had more than its part waits until the others had theirs, whatever it
// needs: anybody may say that all of their keys were stolen, again and again. Not safe for concurrent use.
type RecentUsage map[string]decayingCount

type decayingCount struct {
	count     float64
	updatedAt time.Time // when turns was right: half of them are forgotten after recentLife
}

const (
	maxRecentUses     = 30 // lately, before others go first
	usageHalfLife     = 10 * time.Minute
	maxTrackedBuckets = 10_000 // of shares, before the oldest are forgotten
)

func (c decayingCount) valueAt(valueAt time.Time) float64 {
	return c.count * math.Exp2(-valueAt.Sub(c.updatedAt).Seconds()/usageHalfLife.Seconds())
}

// Took counts a turn of a share.
func (r RecentUsage) Record(bucket string, now time.Time) {
	if len(r) >= maxTrackedBuckets {
		for name, usage := range r {
			if usage.valueAt(now) < 1 {
				delete(r, name)
			}
		}
	}
	r[bucket] = decayingCount{r[bucket].valueAt(now) + 1, now}
}

// Over says whether a share had more than its part.
func (r RecentUsage) OverQuota(bucket string, now time.Time) bool {
	return r[bucket].valueAt(now) > maxRecentUses
}
