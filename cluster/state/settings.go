package state

import (
	"authd/cluster/state/apply"
	"authd/cluster/state/platform"
	"authd/zone"
)

// Settings are what all nodes must agree on and no other object holds.
type Settings struct {
	// VerificationOff counts all records that customers have to add as found. Only
	// authd dev chooses it.
	VerificationDisabled bool `cbor:"1,keyasint,omitempty" json:"verification_off"`
	// ClusterID tells clusters apart, forever.
	ClusterID string `cbor:"2,keyasint" json:"cluster_id"`
	// Brand is the platform's word. The names that customers add begin with it, so that they
	// are not another sender's. Empty: the first label of the first platform zone.
	Brand string `cbor:"3,keyasint,omitempty" json:"brand"`
	// RewriteBelow is a domain of the platform's own. Tenants send as names below it while their customers'
	// domains cannot sign. Empty: there is none.
	FallbackParent zone.Name `cbor:"5,keyasint,omitempty" json:"rewrite_below,omitempty"`
	// RewriteTenant had that domain when it was chosen. If another tenant proves the domain later, because its
	// registration ended, nobody sends as names below it any more. The machine sets it.
	FallbackTenant string `cbor:"6,keyasint,omitempty" json:"-"`

	// These shape the answers of platform zones. The machine has them in zones alone.
	platform.Settings

	// DemoTenant is a tenant whose domains' records are looked for although VerificationOff, or EveryTenant; empty: there is none.
	DemoTenant string `cbor:"9,keyasint,omitempty" json:"demo_tenant,omitempty"`
}

// EveryTenant is the DemoTenant of a cluster whose customers all have their DNS at authd dev.
const AllTenants = "*"

// Verifies says whether a domain has to be proven by its customer's DNS.
func (s Settings) RequiresVerification(d *Domain) bool {
	return !s.VerificationDisabled || s.DemoTenant == AllTenants || s.DemoTenant != "" && d.Tenant == s.DemoTenant
}

// Settings are the cluster's settings.
func (st State) Settings() Settings { return st.tables().settings() }

func (t *tables) settings() Settings {
	s := t.ownSettings
	s.Settings = t.platformConfig.Settings()
	return s
}

// Founded says whether the cluster has its first state. Before that, a node knows no token and no domain, because it waits for the
// other nodes. A cluster that was founded can be without any token: root on a node needs none.
func (st State) Bootstrapped() bool { return st.tables().ownSettings.ClusterID != "" }

// keepSettings stores all that zones has not.
func (t *tables) storeOwnSettings(s Settings) {
	s.Settings = platform.Settings{}
	t.ownSettings = s
}

// setSettings replaces the settings.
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
	if s.FallbackTenant, r = w.checkFallbackParent(s.FallbackParent); r != nil {
		return rejected(r)
	}
	if s.Settings = s.Settings.WithDerivedPolicy(old.Settings); s == old {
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
