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
	rewriteTime = 3 * time.Second
	// rewritePause is the pause after a name could not be made.
	rewritePause = 10 * time.Second
)

// rewrites makes the names as which tenants can send. Requests for keys do not write to the log otherwise. So a node
// makes one name at a time, and each tenant needs one only once.
type rewrites struct {
	*request.Writer
	keyed func(context.Context, state.AddDomain, []keys.Algorithm) (state.AddDomain, error)
	now   func() time.Time

	mu   sync.Mutex // held while a name is made; guards next
	next time.Time  // no name is made before; zero: the last one was made
}

// senderName is the name as which the sender of a request can send in place of its customer's. Tenants' own tokens
// never get the keys of such a name. ok is false if there is none, or if nobody said who is sending.
func senderName(req *request.Request, m state.State, s state.Sender) (r state.FallbackDomain, ok bool) {
	if req.Caller.Tenant != "" || s.Tenant == "" {
		return r, false
	}
	r, ok = m.FallbackFor(s.Tenant)
	return r, ok && s.AllowsPool(cmp.Or(r.Domain, r.Parent).Pool)
}

// offerRewrite adds the name as which the tenant can send, with its keys, if nothing would align for the From: domain
// of the request.
func (h *documents) offerRewrite(ctx context.Context, req *keyRequest, out *api.SigningDocument, s state.Sender) {
	r, ok := senderName(req.Request, req.State, s)
	if !ok || out.DKIMAligns || out.SPFAligns {
		return
	}
	if r.Domain == nil {
		h.rewrites.add(ctx, r, s.Tenant)
		if r, ok = senderName(req.Request, h.replica.State(), s); !ok || r.Domain == nil {
			out.Reason = strings.TrimPrefix(out.Reason+"; the name to send as is not made yet: ask again in a minute", "; ")
			return
		}
	}
	other := api.SigningDocument{Selectors: []api.SigningKey{}}
	if err := h.sign(req, &other, r.Domain); err != nil {
		h.logger.Warn("no key of the name as which a tenant can send was given", "domain", r.Name.Host(), "error", err)
		return
	}
	out.RewriteFrom = &other
}

// add adds the domain. Where that fails, the next request after a pause tries again.
func (h *rewrites) add(ctx context.Context, r state.FallbackDomain, tenant string) {
	if !h.mu.TryLock() {
		return
	}
	defer h.mu.Unlock()
	if h.now().Before(h.next) {
		return
	}
	h.next = h.now().Add(rewritePause)
	pool, ok := request.FromContext(ctx).State.PlatformConfig().Pool(r.Parent.Pool)
	if !ok {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, rewriteTime)
	defer cancel()
	command, err := h.keyed(ctx, state.AddDomain{
		Name: r.Name, Mode: zone.ModeDelegated, SendingTenant: tenant, Tenant: r.Parent.Tenant, Pool: r.Parent.Pool, DMARC: state.FallbackDMARCPolicy, RegisteredDomain: r.Parent.RegisteredDomain, PaidDomain: r.Parent.PaidDomain,
	}, pool.Policy.Algorithms)
	if err == nil {
		_, err = h.Write(ctx, request.WaitParam{Wait: "served"}, "tenant "+tenant+" sends as this name until its customer has added the records", command)
	}
	if err != nil {
		h.Logger.Warn("no name was made as which a tenant can send", "domain", r.Name.Host(), "tenant", tenant, "error", err)
		return
	}
	h.next = time.Time{}
}
