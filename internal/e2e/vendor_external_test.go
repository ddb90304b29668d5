package e2e_test

import (
	"fmt"
	"slices"
	"syscall"
	"time"

	"authd/api"
)

// skipExternalKeyCacheWait waits until every domain has an external key, and then advances the
// clock past the time for which caches may deny that the key exists.
func (v *vendorLab) skipExternalKeyCacheWait() {
	v.Helper()
	v.eventually(v.switchTimeout(), "all external keys are published", func() error {
		for _, domain := range v.domains {
			var d api.Domain
			v.mustRequest(1, "GET", "/v1/domains/"+domain, nil, &d)
			if len(d.ExternalKeys) == 0 {
				return fmt.Errorf("%s has no external key", domain)
			}
		}
		return nil
	})
	v.clockOffset += 7 * time.Minute
	v.writeFile("clock", fmt.Sprint(int(v.clockOffset.Seconds())))
}

// restartResolver empties the resolver's cache while no message is being sent.
func (v *vendorLab) restartResolver() {
	v.Helper()
	v.mu.Lock()
	defer v.mu.Unlock()
	v.resolver.SignalAndWait(syscall.SIGTERM)
	v.resolver = v.startResolver()
}

// waitForConfirmedStandby waits until all nodes serve the next key of domain. Time that the test
// skips before then does not count toward the key's activation.
func (v *vendorLab) waitForConfirmedStandby(domain string) {
	v.Helper()
	v.eventually(v.switchTimeout(), "a confirmed standby key of "+domain, func() error {
		var d api.Domain
		v.mustRequest(1, "GET", "/v1/domains/"+domain, nil, &d)
		if !slices.ContainsFunc(d.Keys, func(k api.Key) bool { return k.Stage == api.KeyStandby && k.CanActivateAt != nil }) {
			return fmt.Errorf("keys = %+v", d.Keys)
		}
		return nil
	})
}
