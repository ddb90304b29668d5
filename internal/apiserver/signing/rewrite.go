package signing

import (
	"cmp"
	"context"
	"strings"
	"sync"
	"time"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
	"authd/keys"
	"authd/zone"
)

const (
	// rewriteTime is how long a request for keys waits until the name is made as which its tenant can send.
	fallbackCreateTimeout = 3 * time.Second
	// rewritePause is the pause after a name could not be made.
	fallbackRetryDelay = 10 * time.Second
)

// rewrites makes the names as which tenants can send. Requests for keys do not write to the log otherwise. So a node
// makes one name at a time, and each tenant needs one only once.
type fallbackCreator struct {
	*request.Writer
	assignKeys func(context.Context, state.AddDomain, []keys.Algorithm) (state.AddDomain, error)
	now        func() time.Time

	mu      sync.Mutex // held while a name is made; guards next
	retryAt time.Time  // no name is made before; zero: the last one was made
}

// senderName is the name as which the sender of a request can send in place of its customer's. Tenants' own tokens
// never get the keys of such a name. ok is false if there is none, or if nobody said who is sending.
func fallbackForSender(req *request.Request, st state.State, s state.Sender) (fallback state.FallbackDomain, ok bool) {
	if req.Caller.Tenant != "" || s.Tenant == "" {
		return fallback, false
	}
	fallback, ok = st.FallbackFor(s.Tenant)
	return fallback, ok && s.AllowsPool(cmp.Or(fallback.Domain, fallback.Parent).Pool)
}

// offerRewrite adds the name as which the tenant can send, with its keys, if nothing would align for the From: domain
// of the request.
func (h *keyHandler) addFallback(ctx context.Context, req *keyRequest, out *api.SigningDocument, s state.Sender) {
	fallback, ok := fallbackForSender(req.Request, req.State, s)
	if !ok || out.DKIMAligns || out.SPFAligns {
		return
	}
	if fallback.Domain == nil {
		h.fallbacks.create(ctx, fallback, s.Tenant)
		if fallback, ok = fallbackForSender(req.Request, h.replica.State(), s); !ok || fallback.Domain == nil {
			out.Reason = strings.TrimPrefix(out.Reason+"; the name to send as is not made yet: ask again in a minute", "; ")
			return
		}
	}
	doc := api.SigningDocument{Selectors: []api.SigningKey{}}
	if err := h.fillDocument(req, &doc, fallback.Domain); err != nil {
		h.logger.Warn("no key of the name as which a tenant can send was given", "domain", fallback.Name.Host(), "error", err)
		return
	}
	out.RewriteFrom = &doc
}

// add adds the domain. Where that fails, the next request after a pause tries again.
func (c *fallbackCreator) create(ctx context.Context, fallback state.FallbackDomain, tenant string) {
	if !c.mu.TryLock() {
		return
	}
	defer c.mu.Unlock()
	if c.now().Before(c.retryAt) {
		return
	}
	c.retryAt = c.now().Add(fallbackRetryDelay)
	pool, ok := request.FromContext(ctx).State.PlatformConfig().Pool(fallback.Parent.Pool)
	if !ok {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, fallbackCreateTimeout)
	defer cancel()
	command, err := c.assignKeys(ctx, state.AddDomain{
		Name: fallback.Name, Mode: zone.ModeDelegated, SendingTenant: tenant, Tenant: fallback.Parent.Tenant, Pool: fallback.Parent.Pool, DMARC: state.FallbackDMARCPolicy, RegisteredDomain: fallback.Parent.RegisteredDomain, PaidDomain: fallback.Parent.PaidDomain,
	}, pool.Policy.Algorithms)
	if err == nil {
		_, err = c.Write(ctx, request.WaitParam{Wait: "served"}, "tenant "+tenant+" sends as this name until its customer has added the records", command)
	}
	if err != nil {
		c.Logger.Warn("no name was made as which a tenant can send", "domain", fallback.Name.Host(), "tenant", tenant, "error", err)
		return
	}
	c.retryAt = time.Time{}
}
