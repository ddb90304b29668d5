package apiserver

import (
	"context"
	"time"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/domains"
	"authd/internal/apiserver/events"
	"authd/internal/apiserver/nodes"
	"authd/internal/apiserver/platform"
	"authd/internal/apiserver/reports"
	"authd/internal/apiserver/request"
	"authd/internal/apiserver/setup"
	"authd/internal/apiserver/signing"
	"authd/internal/apiserver/tokens"
	"authd/internal/webhook"
)

// A resource is a group of related API operations. Its fields are its dependencies: a
// [request.Writer] if it changes the state, a [request.ScanLimiter] if it serves long lists, and
// other resources.
type resource interface {
	Register(routes *request.Routes)
}

// newResources creates all resources of the API.
func (h *Handler) newResources(c *Config) ([]resource, error) {
	w := &request.Writer{Replica: c.Replica, WaitPropagated: c.Propagation.WaitPropagated, Warnings: platform.NewPoolWarnings, Logger: c.Logger, OnReject: h.RecordRejection}
	signing := &signing.API{
		Writer: w, ScanLimiter: h.scanLimiter, Replica: c.Replica, KeyUsage: c.KeyUsage, CustomerDNS: c.CustomerDNS, Now: c.Now, Shutdown: h.streamsDone,
		OpenKey: c.Keyring.OpenKey, RecordKeyRead: c.KeyAccessLog.RecordKeyRead, Sign: c.DigestSigner.Sign,
		RevokedKeyUses: c.Leader.RevokedKeyUses, LastCaughtUp: c.Replica.LastCaughtUp, CheckUpToDate: h.issues.checkUpToDate, GenerateInitialKeys: (&domains.AddDomainBuilder{Keyring: c.Keyring}).Build,
	}
	h.domains = domains.New(domains.Config{
		Writer: w, ScanLimiter: h.scanLimiter, RateLimiter: h.rateLimiter, Replica: c.Replica, Keyring: c.Keyring, KeyUsage: c.KeyUsage, Leader: c.Leader,
		Prober: c.CustomerDNS, Signing: signing, Catalog: c.Catalog, Now: c.Now, ConfirmTimeout: c.ConfirmTimeout, DiagnoseUnresolvable: h.issues.diagnoseUnreachableZones,
		NewSetupLink: func(ctx context.Context, st state.State, d *state.Domain, expiresAt int64, language string) (api.SetupLink, error) {
			return h.setup.NewSetupLink(ctx, st, d, expiresAt, language)
		},
	})
	h.metrics.registry.MustRegister(h.domains.DeletionCounter())
	var err error
	if h.setup, err = setup.New(setup.Config{Domains: h.domains, RateLimiter: h.rateLimiter, Keyring: c.Keyring, AllowedNetworks: c.AllowedNetworks, Catalog: c.Catalog, Now: c.Now}); err != nil {
		return nil, err
	}
	h.reports = reports.New(w, h.domains.DNSChecker().LookupTXTAs, h.rateLimiter, c.SaveReport, c.Now)
	h.metrics.registry.MustRegister(h.reports.ResultCounter)
	return append([]resource{
		h.domains, h.setup, signing,
		h.reports,
		&platform.API{Writer: w, ScanLimiter: h.scanLimiter, Leader: c.Leader, Secrets: c.Keyring, CustomerDNS: c.CustomerDNS, Catalog: c.Catalog, CanDisableVerification: c.LabMode},
	}, h.newOperatorResources(c, w)...), nil
}

// newOperatorResources creates the resources for events, access tokens and the cluster itself.
func (h *Handler) newOperatorResources(c *Config, w *request.Writer) []resource {
	return []resource{
		&events.API{
			Writer: w, ScanLimiter: h.scanLimiter, Replica: c.Replica, Webhooks: c.Webhooks, RateLimiter: h.rateLimiter, Now: c.Now, RecentDeliveryAttempts: c.Leader.RecentDeliveryAttempts,
			Authenticate: h.identify, StreamSlots: h.streamSlots, HeartbeatInterval: c.HeartbeatInterval, Done: h.streamsDone,
		},
		&tokens.API{Writer: w, Now: c.Now, Vendors: state.VendorsWithKeys(), OnAdminCreated: h.tokenMetrics.adminsCreated.Inc},
		h.health, h.issues, h.metrics,
		&nodes.API{
			Writer: w, Node: c.Replica, Members: c.Members, Certificates: c.Certificates, Snapshots: c.Snapshots, BackupHistory: c.BackupHistory, SnapshotSlots: h.snapshotSlots,
			NodeID: c.NodeID, Now: c.Now,
		},
	}
}

// NewWebhooks returns an [events.Webhooks] that builds messages and posts them with sender.
// deriveKey derives the webhook secrets; see [keyring.Keyring.DerivedKey].
func NewWebhooks(sender *webhook.Sender, deriveKey func(purpose string) ([32]byte, error), now func() time.Time) *events.Webhooks {
	return &events.Webhooks{
		Sender: sender, DeriveKey: deriveKey, Now: now, ViewDomain: domains.ViewDomain,
		SetupLink: func(st state.State, d *state.Domain, createdAt time.Time) string {
			return setup.SetupURLForWebhook(deriveKey, st, d, createdAt)
		},
	}
}
