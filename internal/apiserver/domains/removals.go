package domains

import (
	"net/http"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"authd/api"
	"authd/internal/apiserver/request"
)

// A program with a mistake, such as a synchronisation that reads an empty list, removes all customers within
// minutes, and their mail is no longer signed. So whoever removes many domains has to say that this is meant.
const (
	// freeRemovals is how many domains one token removes within removalTime without that. Each node counts by itself.
	maxUnconfirmedRemovals = 100
	removalPeriod          = time.Hour
	// fewRemovers is how many tokens are remembered before old ones are forgotten.
	removalPruneThreshold = 1024
)

// removals counts removed domains.
type removalLimiter struct {
	total prometheus.Counter

	mu      sync.Mutex // guards by
	byToken map[string]*removalWindow
}

// removal is what one token has removed since a time.
type removalWindow struct {
	since      time.Time
	numDomains int
	tenants    map[string]bool
}

func newRemovalLimiter() *removalLimiter {
	return &removalLimiter{byToken: map[string]*removalWindow{}, total: prometheus.NewCounter(prometheus.CounterOpts{
		Name: "authd_api_domains_removed_total", Help: "Domains that somebody removed through this node.",
	})}
}

// allow lets a token remove one more domain, or asks whether that is meant. meant is how many domains the caller
// says that they remove in a row; 0: they say nothing.
func (l *removalLimiter) allow(token, tenant string, confirmedCount int, now time.Time) *request.Error {
	l.mu.Lock()
	defer l.mu.Unlock()
	window := l.byToken[token]
	if window == nil || now.Sub(window.since) >= removalPeriod {
		l.prune(now)
		window = &removalWindow{since: now, tenants: map[string]bool{}}
		l.byToken[token] = window
	}
	if window.numDomains >= maxUnconfirmedRemovals+confirmedCount {
		return request.Errorf(http.StatusConflict, api.CodeConfirmCountRequired, "removes",
			"this token has removed %s of %s within an hour, and this domain was not removed: if you mean to remove so many, say how many more with removes",
			request.Pluralize(uint32(window.numDomains), "domain"), request.Pluralize(uint32(len(window.tenants)), "tenant"))
	}
	window.numDomains++
	window.tenants[tenant] = true
	return nil
}

// tidy forgets tokens that have removed nothing of late.
func (l *removalLimiter) prune(now time.Time) {
	if len(l.byToken) < removalPruneThreshold {
		return
	}
	for token, window := range l.byToken {
		if now.Sub(window.since) >= removalPeriod {
			delete(l.byToken, token)
		}
	}
}
