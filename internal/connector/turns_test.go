package connector

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"
)

// Somebody has hundreds of names below one registered domain, and always wants something for all of them. Others don't wait for that.
func TestNobodyTakesTheVendorsTimeFromOthers(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	const names, patience = 150, 15 * time.Minute
	below := func(i int) string { return fmt.Sprintf("n%03d.greedy.example", i) }
	for what, one := range map[string]func(p *platform, round, i int){
		"all keys were stolen":       func(p *platform, round, i int) { p.rotate(below(i), fmt.Sprintf("k%d", 1+round%2), true, false) },
		"all keys are rotated":       func(p *platform, round, i int) { p.rotate(below(i), fmt.Sprintf("k%d", 1+round%2), false, false) },
		"there are always new names": func(p *platform, round, i int) { p.rotate(below(names*round+i), "k1", false, false) },
	} {
		t.Run(what, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := newPlatform(t)
				p.bounce = ""
				defer p.connector("one", stateDir(t, "ses"))()
				for i := range names {
					p.rotate(below(i), "k1", false, false)
				}
				p.rotate("planned.example", "k1", false, false)
				p.rotate("stolen.example", "k1", false, false)
				sleep(20 * time.Minute)

				stop, stopped := make(chan struct{}), make(chan struct{})
				go func() {
					defer close(stopped)
					for n := names; ; n++ {
						select {
						case <-stop:
							return
						case <-time.After(time.Second):
							one(p, n/names, n%names)
						}
					}
				}()
				sleep(time.Minute)
				began, want := time.Now(), map[string]string{"new.example": "k1", "planned.example": "k2", "stolen.example": "k2"}
				for name, key := range want {
					p.rotate(name, key, name == "stolen.example", false)
				}
				for len(want) > 0 && time.Since(began) < patience {
					sleep(10 * time.Second)
					for name, key := range want {
						if d := p.state(name); d.Current.Selector == key && d.Current.Accepted && d.ready() {
							delete(want, name)
						}
					}
				}
				for name := range want {
					t.Errorf("%s still waits after %s", name, patience)
				}
				close(stop)
				<-stopped
			})
		})
	}
}
