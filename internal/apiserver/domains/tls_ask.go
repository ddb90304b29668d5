package domains

import (
	"context"
	"net/http"
	"time"

	"authd/api"
	"authd/internal/apiserver/request"
	"authd/zone/dnsdata"
)

// A certPermissionHandler tells the web servers behind customers' tracking hosts for which names
// they may obtain certificates.
type certPermissionHandler struct{ now func() time.Time }

func (h *certPermissionHandler) Register(routes *request.Routes) {
	op := request.Op("check-certificate-allowed", "GET /v1/tls/certificate-allowed",
		"Check whether a TLS certificate may be issued for a name",
		"Returns 200 if the name is the link host of a verified domain and its record was found in the",
		"customer's DNS, and 403 otherwise. A deleted domain counts until it is purged.",
		"At most 50 new names per week are allowed under one registered",
		"domain, so that one customer cannot exhaust your quota at the CA. Any node responds from its local",
		"state, even without a quorum. Caddy calls this operation before it orders a certificate",
		"(`on_demand_tls`). The responses reveal who your customers are, so a token with the `tls_proxy` role is",
		"required, and Caddy must call through a proxy that adds it. See docs/how-to/operations.md.",
	)
	op.DefaultStatus = http.StatusOK
	routes.Register(op, func(ctx context.Context, in *struct {
		Domain string `query:"domain" required:"true" maxLength:"1024" example:"links.customer.example" doc:"The host name that the browser requested."`
	}) (*struct{}, error) {
		n, err := dnsdata.ParseHost(in.Domain)
		if err != nil {
			return nil, request.Forbidden("domain", "%s", err)
		}
		st := request.FromContext(ctx).State
		d, ok := st.Sending().DomainOfTrackingHost(n)
		if !ok {
			return nil, request.Forbidden("domain",
				"%s is not the link host of a verified domain, or its record was not found in the customer's DNS",
				n.Host())
		}
		if at := st.Sending().TrackingCertAllowedAt(d); at > request.ClusterTime(st, h.now()) {
			p := request.Errorf(http.StatusForbidden, api.CodeTooEarly, "domain",
				"too many new link hosts under %s this week: a certificate for %s is allowed from %s",
				d.RegisteredDomain.Host(), n.Host(), request.UnixTime(at).Format(time.RFC3339))
			p.RetryAt = request.UnixTimeOrNil(at)
			return nil, p
		}
		return nil, nil
	})
}
