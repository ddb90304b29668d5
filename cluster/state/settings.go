package state

import (
	"authd/cluster/state/apply"
	"authd/cluster/state/platform"
	"authd/zone"
)

// Settings holds the cluster-wide configuration on which all nodes must agree.
type Settings struct {
	// VerificationDisabled treats all customers' records as found. Only authd dev sets it.
	VerificationDisabled bool `cbor:"1,keyasint,omitempty" json:"verification_off"`
	// ClusterID identifies the cluster. It never changes once it is set.
	ClusterID string `cbor:"2,keyasint" json:"cluster_id"`
	// Brand is the prefix of the record names that customers add, which keeps them distinct from
	// other senders' records. It defaults to the first label of the first platform zone.
	Brand string `cbor:"3,keyasint,omitempty" json:"brand"`
	// FallbackParent, if not empty, is the platform's domain under which each tenant gets a
	// [FallbackDomain].
	FallbackParent zone.Name `cbor:"5,keyasint,omitempty" json:"rewrite_below,omitempty"`
	// FallbackTenant is the tenant that owned FallbackParent when it was chosen. If the
	// registration lapses and another tenant verifies the domain, fallback sending stops. Apply
	// sets this field.
	FallbackTenant string `cbor:"6,keyasint,omitempty" json:"-"`

	// The embedded settings affect the platform zones, and are stored in [platform.Config].
	platform.Settings

	// DemoTenant names a tenant whose domains are verified despite VerificationDisabled. It may be
	// empty or AllTenants.
	DemoTenant string `cbor:"9,keyasint,omitempty" json:"demo_tenant,omitempty"`
}

// AllTenants is the DemoTenant of a cluster in which authd dev simulates the DNS of all customers.
const AllTenants = "*"

// RequiresVerification reports whether d must be verified by a check of the customer's DNS.
func (s Settings) RequiresVerification(d *Domain) bool {
	return !s.VerificationDisabled || s.DemoTenant == AllTenants || s.DemoTenant != "" && d.Tenant == s.DemoTenant
}

// Settings returns the cluster's settings.
func (st State) Settings() Settings { return st.tables().settings() }

func (t *tables) settings() Settings {
	s := t.ownSettings
	s.Settings = t.platformConfig.Settings()
	return s
}

// Bootstrapped reports whether the cluster's initial state has been committed. Until then, a node
// is waiting for its peers and has no tokens or domains. A bootstrapped cluster may also have no
// tokens, because root on a node needs none.
func (st State) Bootstrapped() bool { return st.tables().ownSettings.ClusterID != "" }

// storeOwnSettings stores s without the part that platform.Config holds.
func (t *tables) storeOwnSettings(s Settings) {
	s.Settings = platform.Settings{}
	t.ownSettings = s
}

// setSettings validates and stores the cluster's settings.
func (w clusterRules) setSettings(c SetSettings) Result {
	old := w.settings()
	s := apply.Merge(old, c.Base, c.Settings)
	if r := apply.CheckDisplayText("cluster_id", s.ClusterID); r != nil {
		return rejected(r)
	}
	if old.ClusterID != "" && s.ClusterID != old.ClusterID {
		return rejected(apply.Conflict("cluster_id", "this cluster is %s forever: it cannot become %s", apply.Quote(old.ClusterID), apply.Quote(s.ClusterID)))
	}
	if s.Brand != "" && (!isValidLabel(s.Brand) || len(s.Brand) > maxBrandLen) {
		return rejected(apply.Invalid("brand", "%s: want one word of at most %d letters, digits and hyphens", apply.Quote(s.Brand), maxBrandLen))
	}
	var r *apply.Rejection
	s.FallbackTenant, r = w.checkFallbackParent(s.FallbackParent)
	if r != nil {
		return rejected(r)
	}
	s.Settings = s.Settings.WithDerivedPolicy(old.Settings)
	if s == old {
		return resultUnchanged
	}
	if r := w.platformConfig.SetSettings(w, s.Settings); r != nil {
		return rejected(r)
	}
	w.storeOwnSettings(s)
	w.emitClusterEvent("cluster.changed")
	return resultChanged
}

func (w *writer) emitClusterEvent(eventType string) {
	data, s := apply.NewEventData(), w.settings()
	data.AddString("id", s.ClusterID)
	data.AddInt("kek_version", int64(w.kekVersion))
	data.AddBool("verification_off", s.VerificationDisabled)
	data.AddBool("hidden_nodes", s.HiddenNodes)
	if s.DMARCReportHost != "" {
		data.AddString("reports", s.DMARCReportHost.Host())
	}
	if s.ACMEDirectoryURL != "" {
		data.AddString("acme", s.ACMEDirectoryURL)
	}
	w.Emit(eventType, "", data)
}
