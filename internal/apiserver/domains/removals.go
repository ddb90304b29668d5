package domains

import (
	"net/http"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"authd/api"
	"authd/internal/apiserver/request"
)

// A faulty program, such as a synchronization job that reads an empty list, can delete all domains
// within minutes, after which their mail is no longer signed. A caller that deletes many domains
// must therefore confirm the count.
const (
	// maxUnconfirmedRemovals is how many domains one token may delete within removalLimitPeriod
	// without confirmation. Each node counts separately.
	maxUnconfirmedRemovals = 100
	removalLimitPeriod     = time.Hour
	// minRemovalWindowsToPrune is the number of tokens below which expired windows are not pruned.
	minRemovalWindowsToPrune = 1024
)

// A removalLimiter counts the domains that each token deletes, and stops unconfirmed mass
// deletions.
type removalLimiter struct {
	deletionCounter prometheus.Counter

	mu             sync.Mutex // guards windowsByToken
	windowsByToken map[string]*removalWindow
}

// A removalWindow counts one token's deletions since a point in time.
type removalWindow struct {
	startedAt       time.Time
	numDomains      int
	affectedTenants map[string]bool
}

func newRemovalLimiter() *removalLimiter {
	return &removalLimiter{windowsByToken: map[string]*removalWindow{}, deletionCounter: prometheus.NewCounter(prometheus.CounterOpts{
		Name: "authd_api_domains_deleted_total", Help: "Domains deleted or scheduled for deletion through this node.",
	})}
}

// allow counts one deletion by token, or returns an error that asks for confirmation if the token
// has reached its limit. The confirmedCount argument is the number of deletions that the caller
// announced, or 0. It is added to the limit.
func (l *removalLimiter) allow(token, tenant string, confirmedCount int, now time.Time) *request.Error {
	l.mu.Lock()
	defer l.mu.Unlock()
	window := l.windowsByToken[token]
	if window == nil || now.Sub(window.startedAt) >= removalLimitPeriod {
		l.prune(now)
		window = &removalWindow{startedAt: now, affectedTenants: map[string]bool{}}
		l.windowsByToken[token] = window
	}
	if window.numDomains >= maxUnconfirmedRemovals+confirmedCount {
		return request.Errorf(http.StatusConflict, api.CodeConfirmationRequired, "confirm_count",
			"this domain was not deleted, because this token has already deleted %s of %s within an hour: to continue, set confirm_count to the number of further domains to delete",
			request.Pluralize(uint32(window.numDomains), "domain"), request.Pluralize(uint32(len(window.affectedTenants)), "tenant"))
	}
	window.numDomains++
	window.affectedTenants[tenant] = true
	return nil
}

// prune deletes expired windows once there are many.
func (l *removalLimiter) prune(now time.Time) {
	if len(l.windowsByToken) < minRemovalWindowsToPrune {
		return
	}
	for token, window := range l.windowsByToken {
		if now.Sub(window.startedAt) >= removalLimitPeriod {
			delete(l.windowsByToken, token)
		}
	}
}
