package state

import (
	"strconv"

	"authd/api"
	"authd/cluster/state/apply"
	"authd/cluster/state/platform"
	"authd/keys"
)

// Settings holds the cluster-wide configuration on which all nodes must agree.
type Settings struct {
	// VerificationDisabled treats all customers' records as found. Only authd dev sets it.
	VerificationDisabled bool `cbor:"1,keyasint,omitempty" json:"verification_disabled"`
	// ClusterID identifies the cluster. It never changes once it is set.
	ClusterID string `cbor:"2,keyasint" json:"cluster_id"`
	// Brand is the prefix of the record names that customers add, which keeps them distinct from
	// other senders' records. It defaults to the first label of the first platform zone.
	Brand string `cbor:"3,keyasint,omitempty" json:"brand_label"`

	// The embedded settings affect the platform zones, and are stored in [platform.Config].
	platform.Settings

	// AlwaysVerifyTenant names a tenant whose domains are verified despite VerificationDisabled. It
	// may be empty or VerifyAllTenants.
	AlwaysVerifyTenant string `cbor:"9,keyasint,omitempty" json:"demo_tenant,omitempty"`
	// KeyTiming replaces [keys.DefaultTiming], unless it is zero. Only authd dev sets it.
	KeyTiming keys.Timing `cbor:"20,keyasint,omitzero" json:"-"`
}

// VerifyAllTenants is the AlwaysVerifyTenant of a cluster in which authd dev simulates the DNS of
// all customers.
const VerifyAllTenants = "*"

// RequiresVerification reports whether d must be verified by a check of the customer's DNS.
func (s Settings) RequiresVerification(d *Domain) bool {
	return !s.VerificationDisabled || s.AlwaysVerifyTenant == VerifyAllTenants || s.AlwaysVerifyTenant != "" && d.Tenant == s.AlwaysVerifyTenant
}

// Settings returns the cluster's settings.
func (st State) Settings() Settings { return st.tables().settings() }

func (t *tables) settings() Settings {
	s := t.nonPlatformSettings
	s.Settings = t.platformConfig.Settings()
	return s
}

// Bootstrapped reports whether the cluster's initial state has been committed. Until then, a node
// is waiting for its peers and has no tokens or domains. A bootstrapped cluster may also have no
// tokens, because root on a node needs none.
func (st State) Bootstrapped() bool { return st.tables().nonPlatformSettings.ClusterID != "" }

// storeNonPlatformSettings stores s without the part that platform.Config holds.
func (t *tables) storeNonPlatformSettings(s Settings) {
	s.Settings = platform.Settings{}
	t.nonPlatformSettings = s
}

// setSettings validates and stores the cluster's settings.
func (w clusterRules) setSettings(c SetSettings) Result {
	old := w.settings()
	s := c.Settings
	if r := apply.CheckDisplayText("cluster_id", s.ClusterID); r != nil {
		return rejected(r)
	}
	if old.ClusterID != "" && s.ClusterID != old.ClusterID {
		return rejected(apply.Conflict("cluster_id", "the cluster ID is %s and cannot be changed to %s", apply.Quote(old.ClusterID), apply.Quote(s.ClusterID)))
	}
	if s.Brand != "" && (!isValidLabel(s.Brand) || len(s.Brand) > maxBrandLen) {
		return rejected(apply.Invalid("brand_label", "%s must be a single label of at most %d letters, digits and hyphens", apply.Quote(s.Brand), maxBrandLen))
	}
	if s.KeyTiming != old.KeyTiming && w.domains.Len() > 0 {
		return rejected(apply.Conflict("", "the timing of keys cannot change while there are domains"))
	}
	s.Settings = s.Settings.WithDerivedDMARCPolicyName(old.Settings)
	if s == old {
		return resultUnchanged
	}
	if r := w.platformConfig.SetSettings(w, s.Settings); r != nil {
		return rejected(r)
	}
	w.storeNonPlatformSettings(s)
	checksSameDomains := s.VerificationDisabled == old.VerificationDisabled &&
		s.AlwaysVerifyTenant == old.AlwaysVerifyTenant
	if !checksSameDomains && w.domains.Len() > 0 {
		w.queueReschedule(rescheduleAllPools)
	}
	w.Audit(api.ObjectSettings, "", old.fields(), s.fields())
	return resultChanged
}

func (s Settings) fields() apply.Fields {
	return apply.Fields{
		"verification_disabled": strconv.FormatBool(s.VerificationDisabled),
		"brand_label":           s.Brand,
		"hidden_primaries":      strconv.FormatBool(s.HideNodesBehindSecondaries),
		"dmarc_report_host":     apply.FormatHost(s.DMARCReportHost),
		"acme_directory":        s.ACMEDirectoryURL,
	}
}
