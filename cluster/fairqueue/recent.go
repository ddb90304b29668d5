package fairqueue

import (
	"math"
	"time"
)

// recentUsage counts the recent uses of a resource by each bucket, with exponential decay. Callers
// deny priority to a bucket that is over its quota, because any tenant can claim again and again
// that all its keys were stolen. It is not safe for concurrent use.
type recentUsage map[string]decayingCount

type decayingCount struct {
	count     float64
	updatedAt time.Time // when count was last brought up to date
}

const (
	// recentUsesQuota is the decayed count above which a bucket loses its priority.
	recentUsesQuota = 30
	usageHalfLife   = 10 * time.Minute
	// maxTrackedBuckets is the number of buckets at which idle ones are dropped.
	maxTrackedBuckets = 10_000
)

func (c decayingCount) valueAt(t time.Time) float64 {
	return c.count * math.Exp2(-t.Sub(c.updatedAt).Seconds()/usageHalfLife.Seconds())
}

// record counts one use by bucket.
func (r recentUsage) record(bucket string, now time.Time) {
	if len(r) >= maxTrackedBuckets {
		for name, usage := range r {
			if usage.valueAt(now) < 1 {
				delete(r, name)
			}
		}
	}
	r[bucket] = decayingCount{r[bucket].valueAt(now) + 1, now}
}

// overQuota reports whether bucket has recently had more than its quota of uses.
func (r recentUsage) overQuota(bucket string, now time.Time) bool {
	return r[bucket].valueAt(now) > recentUsesQuota
}
