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

// subject is a part of what the API is about. Its fields say what it needs: a writer if it changes something, walks if it
// has long lists, and other subjects.
type subject interface {
	Register(to *request.Routes)
}

// subjects makes all subjects.
func (h *Handler) subjects(c *Config) ([]subject, error) {
	w := &request.Writer{Replica: c.Replica, Await: c.Serving.Wait, Faults: platform.Faults, Logger: c.Logger, Refused: h.Refused}
	signing := &signing.API{
		Writer: w, Walks: h.walks, Replica: c.Replica, Usage: c.Usage, Customers: c.Customers, Now: c.Now, Ended: h.ended,
		OpenKey: c.Material.OpenKey, Release: c.Reads.Release, Sign: c.Signatures.Sign,
		EndedUses: c.Leader.EndedUses, CurrentAt: c.Replica.CurrentAt, Behind: h.wrongs.behind, Keyed: (&domains.Maker{Material: c.Material}).WithKeys,
	}
	h.domains = domains.New(domains.Config{
		Writer: w, Walks: h.walks, Limits: h.allowed, Replica: c.Replica, Material: c.Material, Usage: c.Usage, Leader: c.Leader,
		Customers: c.Customers, Signing: signing, Words: c.Words, Now: c.Now, ConfirmWait: c.ConfirmWait, Unreachable: h.wrongs.lost,
		SetupLink: func(ctx context.Context, m state.Machine, d *state.Domain, ends int64, language string) (api.Link, error) {
			return h.setup.Link(ctx, m, d, ends, language)
		},
	})
	h.metrics.registry.MustRegister(h.domains.Removed())
	var err error
	if h.setup, err = setup.New(setup.Config{Domains: h.domains, Limits: h.allowed, Material: c.Material, Allow: c.Allow, Words: c.Words, Now: c.Now}); err != nil {
		return nil, err
	}
	h.reports = reports.New(w, h.domains.DNSChecks().TXTFor, h.allowed, c.SaveReport, c.Now)
	h.metrics.registry.MustRegister(h.reports.Results)
	return append([]subject{
		h.domains, h.setup, signing,
		h.reports,
		&platform.API{Writer: w, Walks: h.walks, Leader: c.Leader, Secrets: c.Material, Customers: c.Customers, Words: c.Words, Lab: c.Lab},
	}, h.services(c, w)...), nil
}

// services are the subjects for programs, and those about the cluster itself.
func (h *Handler) services(c *Config, w *request.Writer) []subject {
	return []subject{
		// who follows what happens
		&events.API{
			Writer: w, Walks: h.walks, Replica: c.Replica, Webhooks: c.Webhooks, Limits: h.allowed, Now: c.Now, Attempts: c.Leader.Attempts,
			Identify: h.identify, Streams: h.streams, Heartbeat: c.Heartbeat, Ended: h.ended,
		},
		&tokens.API{Writer: w, Now: c.Now, Vendors: state.VendorsWithKeys(), AdminMade: h.logins.admins.Inc},
		// the cluster
		h.health, h.wrongs, h.metrics,
		&nodes.API{
			Writer: w, Node: c.Replica, Members: c.Members, Certificates: c.Certificates, Snapshots: c.Snapshots, Backups: c.Backups, Saves: h.saves,
			Self: c.NodeID, Now: c.Now,
		},
	}
}

// NewWebhooks writes and sends what webhooks get. key derives secrets: see keyring.Maker.DerivedKey.
func NewWebhooks(sender *webhook.Sender, key func(purpose string) ([32]byte, error), now func() time.Time) *events.Webhooks {
	return &events.Webhooks{
		Sender: sender, Key: key, Now: now, Domain: domains.View,
		SetupLink: func(m state.Machine, d *state.Domain, made time.Time) string {
			return setup.WebhookLink(key, m, d, made)
		},
	}
}
