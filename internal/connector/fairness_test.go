package connector

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"
)

// An attacker has hundreds of names under one registered domain, and keeps changing all of them.
// Other domains must not wait for that.
func TestOneDomainCannotMonopolizeVendorCalls(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	const names, timeout = 150, 15 * time.Minute
	greedyName := func(i int) string { return fmt.Sprintf("n%03d.greedy.example", i) }
	for scenario, churn := range map[string]func(env *testEnv, round, i int){
		"all keys were stolen": func(env *testEnv, round, i int) {
			env.rotateKey(greedyName(i), fmt.Sprintf("k%d", 1+round%2), true, false)
		},
		"all keys are rotated": func(env *testEnv, round, i int) {
			env.rotateKey(greedyName(i), fmt.Sprintf("k%d", 1+round%2), false, false)
		},
		"there are always new names": func(env *testEnv, round, i int) { env.rotateKey(greedyName(names*round+i), "k1", false, false) },
	} {
		t.Run(scenario, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				env := newTestEnv(t)
				env.bouncePrefix = ""
				defer env.startConnector("one", newStateDir(t, "ses"))()
				for i := range names {
					env.rotateKey(greedyName(i), "k1", false, false)
				}
				env.rotateKey("planned.example", "k1", false, false)
				env.rotateKey("stolen.example", "k1", false, false)
				advanceTime(20 * time.Minute)

				stop := make(chan struct{})
				stopped := make(chan struct{})
				go func() {
					defer close(stopped)
					for n := names; ; n++ {
						select {
						case <-stop:
							return
						case <-time.After(time.Second):
							churn(env, n/names, n%names)
						}
					}
				}()
				advanceTime(time.Minute)
				start := time.Now()
				want := map[string]string{"new.example": "k1", "planned.example": "k2", "stolen.example": "k2"}
				for name, key := range want {
					env.rotateKey(name, key, name == "stolen.example", false)
				}
				for len(want) > 0 && time.Since(start) < timeout {
					advanceTime(10 * time.Second)
					for name, key := range want {
						if d := env.firstConnectorDomainState(name); d.CurrentKey.Selector == key && d.CurrentKey.Accepted && d.isReady() {
							delete(want, name)
						}
					}
				}
				for name := range want {
					t.Errorf("%s is not ready after %s, want it ready", name, timeout)
				}
				close(stop)
				<-stopped
			})
		})
	}
}
