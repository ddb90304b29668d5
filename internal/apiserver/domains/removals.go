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
	freeRemovals = 100
	removalTime  = time.Hour
	// fewRemovers is how many tokens are remembered before old ones are forgotten.
	fewRemovers = 1024
)

// removals counts removed domains.
type removals struct {
	total prometheus.Counter

	mu sync.Mutex // guards by
	by map[string]*removal
}

// removal is what one token has removed since a time.
type removal struct {
	since   time.Time
	domains int
	tenants map[string]bool
}

func newRemovals() *removals {
	return &removals{by: map[string]*removal{}, total: prometheus.NewCounter(prometheus.CounterOpts{
		Name: "authd_api_domains_removed_total", Help: "Domains that somebody removed through this node.",
	})}
}

// allow lets a token remove one more domain, or asks whether that is meant. meant is how many domains the caller
// says that they remove in a row; 0: they say nothing.
func (r *removals) allow(token, tenant string, meant int, now time.Time) *request.Error {
	r.mu.Lock()
	defer r.mu.Unlock()
	own := r.by[token]
	if own == nil || now.Sub(own.since) >= removalTime {
		r.tidy(now)
		own = &removal{since: now, tenants: map[string]bool{}}
		r.by[token] = own
	}
	if own.domains >= freeRemovals+meant {
		return request.Errorf(http.StatusConflict, api.CodeConfirmCountRequired, "removes",
			"this token has removed %s of %s within an hour, and this domain was not removed: if you mean to remove so many, say how many more with removes",
			request.Pluralize(uint32(own.domains), "domain"), request.Pluralize(uint32(len(own.tenants)), "tenant"))
	}
	own.domains++
	own.tenants[tenant] = true
	return nil
}

// tidy forgets tokens that have removed nothing of late.
func (r *removals) tidy(now time.Time) {
	if len(r.by) < fewRemovers {
		return
	}
	for token, own := range r.by {
		if now.Sub(own.since) >= removalTime {
			delete(r.by, token)
		}
	}
}
