package signer

import (
	"context"
	"errors"
	"net/http"
	"strings"

	"authd/api"
	"authd/internal/agent/keystore"
	"authd/zone/dnsdata"
)

// keysFor returns either the keys that sign mail for q, or the reason to reject the message.
func (s *milterSession) keysFor(q keystore.Query) ([]keystore.ParsedKey, *smtpRejection) {
	srv, from := s.server, q.FromDomain
	set, _, err := srv.store.Get(context.Background(), q)
	p, ok := errors.AsType[*api.Problem](err)
	if ok && p.Status == http.StatusNotFound && (p.Code == api.CodeNoSigningDomain || q.Tenant != "") {
		if strings.HasPrefix(p.Detail, api.SuspendedDetailPrefix) {
			return nil, &smtpRejection{"5.7.1 " + from + " may not send mail now, because its account is suspended."}
		}
		if _, err := dnsdata.ParseMailDomain(from); err != nil {
			from = "an invalid domain" // the sender's text must not reach the report to the nodes
		}
		return nil, s.deferUnsigned(api.UnsignedDomainDeferred, from,
			"no verified domain signs for "+from+". Verify that domain, or use the fallback address")
	}
	if err == nil && !set.HasKeys() && set.Doc.UsesImportedKey {
		s.logger().Warn("mail is deferred: the domain's key was imported, and the agent's token is restricted. "+
			"Rotate the key, or use a token that is not restricted to a tenant", "from", from)
		return nil, &smtpRejection{"4.7.0 This server may not use the imported DKIM key of " + from +
			". Try again later."}
	}
	if err == nil && !set.HasKeys() {
		return nil, &smtpRejection{"4.7.0 " + from + " cannot send now: " + set.Doc.NoKeyReason + ". Try again later."}
	}
	if err == nil {
		keys, err := set.ParsedKeys()
		if err == nil && set.SignsRemotely() {
			keys, err = srv.attachRemoteSigners(q, keys)
		}
		if err == nil {
			return keys, nil
		}
		s.logger().Error("mail is deferred: cannot load the signing keys", "from", from, "error", err)
	}
	srv.numDeferredUnavailable.Add(1)
	return nil, &smtpRejection{"4.7.0 The DKIM key of " + from + " is not available now. Try again later."}
}

// attachRemoteSigners returns a copy of keys in which each key signs by calling the nodes, with
// failover. It is for private keys that the agent cannot fetch.
func (srv *Server) attachRemoteSigners(
	q keystore.Query, keys []keystore.ParsedKey,
) (remote []keystore.ParsedKey, err error) {
	sign := func(ctx context.Context, m api.SignRequest) (api.SignResponse, error) {
		m.Tenant = q.Tenant
		return srv.nodes.SignDigest(ctx, m)
	}
	for _, k := range keys {
		if k.Signer, err = k.Remote.RemoteSigner(q.FromDomain, sign); err != nil {
			return nil, err
		}
		remote = append(remote, k)
	}
	return remote, nil
}
