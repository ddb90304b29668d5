package state

import (
	"slices"

	"authd/keys"
)

// SkipsCacheWait reports whether a key may sign as soon as all nodes serve it, without waiting for
// resolvers' caches to expire. That is safe only in the default mode of authd dev, which simulates
// every customer's DNS and the only receiver, and has no cache.
//
// A production cluster cannot enable it: a node with VerificationDisabled starts only if it listens
// on loopback alone, the API can set neither field, and the cluster rejects backups of the demo.
func (s Settings) SkipsCacheWait() bool {
	return s.VerificationDisabled && s.AlwaysVerifyTenant == VerifyAllTenants
}

// skipKeyCacheWaitInDemo returns ring unchanged, except in the demo, where confirmed standby keys
// do not wait for caches to drop authd's previous answer.
func (t *tables) skipKeyCacheWaitInDemo(ring keys.Ring) keys.Ring {
	if !t.settings().SkipsCacheWait() {
		return ring
	}
	return ring.SkipStandbyPublishIntervals()
}

// skipRecordCacheWaitInDemo returns observed unchanged, except in the demo, where keys do not wait
// for caches to drop the previous answer of the customer's DNS.
func (t *tables) skipRecordCacheWaitInDemo(observed []ObservedRecord) []ObservedRecord {
	if !t.settings().SkipsCacheWait() {
		return observed
	}
	observed = slices.Clone(observed)
	for i := range observed {
		observed[i].CacheExpiry = 0
	}
	return observed
}
