package apiserver

import (
	"time"

	"authd/api"
	"authd/internal/apiserver/domains"
	"authd/internal/apiserver/events"
	"authd/internal/apiserver/nodes"
	"authd/internal/apiserver/platform"
	"authd/internal/apiserver/reports"
	"authd/internal/apiserver/request"
	"authd/internal/apiserver/setup"
	"authd/internal/apiserver/signing"
	"authd/internal/apiserver/tokens"
	"authd/internal/leader/webhook"
	"authd/state"
)

// registerResources creates all resources of the API, and adds their operations.
func (h *Handler) registerResources(c *Config) {
	w := &request.Writer{
		Replica:        c.Replica,
		WaitPropagated: c.Propagation.WaitPropagated,
		Logger:         c.Logger,
		OnReject:       h.RecordRejection,
		ChangeLimiter:  h.rateLimiter,
		Clock:          c.Now,
		PredictEffects: platform.PredictEffects,
	}
	signing := &signing.API{
		Writer: w, ScanLimiter: h.scanLimiter, Replica: c.Replica, Now: c.Now, Shutdown: h.shutdown,
		OpenKey: c.Keyring.OpenKey, Sign: c.DigestSigner.Sign,
	}
	domainAPI := domains.New(domains.Config{
		Writer:        w,
		ScanLimiter:   h.scanLimiter,
		RateLimiter:   h.rateLimiter,
		Replica:       c.Replica,
		Keyring:       c.Keyring,
		Leader:        c.Leader,
		Prober:        c.CustomerDNS,
		Now:           c.Now,
		SwitchTimeout: c.SwitchTimeout,
		MemberStatus:  c.Members.Status,
		NewSetupLink: func(st state.State, d *state.Domain, expiresAt int64, language string) (api.SetupLink, error) {
			return h.setup.SignedSetupLink(st, d, expiresAt, language)
		},
	})
	h.metrics.registry.MustRegister(domainAPI.DeletionCounter())
	h.setup = setup.New(setup.Config{
		Domains:         domainAPI,
		RateLimiter:     h.rateLimiter,
		Keyring:         c.Keyring,
		AllowedNetworks: c.AllowedNetworks,
		Catalog:         c.Catalog,
		Now:             c.Now,
	})
	h.dmarcReports = reports.New(w, domainAPI.DNSChecker().LookupTXTChargedTo, h.rateLimiter, c.SaveDMARCReport, c.Now)
	h.metrics.registry.MustRegister(h.dmarcReports.ResultCounter)
	resources := []interface{ Register(*request.Routes) }{
		domainAPI, h.setup, signing,
		h.dmarcReports,
		&platform.API{
			Writer:                 w,
			ScanLimiter:            h.scanLimiter,
			Leader:                 c.Leader,
			Secrets:                c.Keyring,
			CustomerDNS:            c.CustomerDNS,
			Catalog:                c.Catalog,
			CanDisableVerification: c.LabMode,
		},
		&events.API{
			Writer:                 w,
			ScanLimiter:            h.scanLimiter,
			Replica:                c.Replica,
			Webhooks:               c.Webhooks,
			RecentDeliveryAttempts: c.Leader.RecentWebhookAttempts,
		},
		&tokens.API{
			Writer: w, Now: c.Now,
			MemberStatus:        c.Members.Status,
			OnAdminTokenCreated: h.tokenMetrics.adminTokensCreated.Inc,
		},
		h.status, h.metrics,
		&nodes.API{
			Writer:                w,
			Node:                  c.Replica,
			Members:               c.Members,
			Snapshots:             c.Snapshots,
			BackupHistory:         c.BackupHistory,
			SnapshotDownloadSlots: h.snapshotDownloadSlots,
			NodeID:                c.NodeID, Now: c.Now,
		},
	}
	for _, r := range resources {
		r.Register(h.routes)
	}
	h.routes.Finish()
}

// NewWebhooks returns an [events.Webhooks] that builds messages and posts them with sender.
// deriveKey derives the webhook secrets; see [keyring.Keyring.DerivedKey].
func NewWebhooks(
	sender *webhook.Sender, deriveKey func(purpose string) ([32]byte, error), now func() time.Time,
) *events.Webhooks {
	return &events.Webhooks{
		Sender: sender, DeriveKey: deriveKey, Now: now, ViewDomain: domains.ViewDomain, ViewTenant: platform.ViewTenant,
		SetupLink: func(st state.State, d *state.Domain, createdAt time.Time) string {
			return setup.SetupURLForWebhook(deriveKey, st, d, createdAt)
		},
	}
}
