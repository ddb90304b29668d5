package state

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strconv"

	"authd/api"
	"authd/keys"
	"authd/state/apply"
	"authd/state/nodes"
	"authd/state/platform"
)

// Settings holds the cluster-wide configuration on which all nodes must agree.
type Settings struct {
	// VerificationDisabled treats all customers' records as found. Only authd dev sets it.
	VerificationDisabled bool `cbor:"1,keyasint,omitempty"`
	// ClusterID identifies the cluster. It never changes once it is set.
	ClusterID string `cbor:"2,keyasint"`
	// Brand is the prefix of the record names that customers add, which keeps them distinct from
	// other senders' records. It defaults to the first label of the first platform zone.
	Brand string `cbor:"3,keyasint,omitempty"`

	// The embedded settings affect the platform zones, and are stored in [platform.Config].
	platform.Settings

	// AlwaysVerifyTenant names a tenant whose domains are verified despite VerificationDisabled. It
	// may be empty or VerifyAllTenants.
	AlwaysVerifyTenant string `cbor:"9,keyasint,omitempty"`
	// KeyTiming replaces [keys.DefaultTiming], unless it is zero. Only authd dev sets it.
	KeyTiming keys.Timing `cbor:"20,keyasint,omitzero"`
	// StorageVersionPinned keeps the leader from raising the storage version.
	StorageVersionPinned bool       `cbor:"4,keyasint,omitempty"`
	Appearance           Appearance `cbor:"5,keyasint,omitzero"`
}

// An Appearance is the branding of the pages that customers see. The fields are documented at
// api.Appearance, and the API validates their contents.
type Appearance struct {
	Name            string `cbor:"1,keyasint,omitempty"`
	Color           string `cbor:"2,keyasint,omitempty"`
	Logo            string `cbor:"3,keyasint,omitempty"`
	HomeURL         string `cbor:"4,keyasint,omitempty"`
	ReturnURL       string `cbor:"5,keyasint,omitempty"`
	HelpContact     string `cbor:"6,keyasint,omitempty"`
	Tagline         string `cbor:"7,keyasint,omitempty"`
	TaglineLanguage string `cbor:"8,keyasint,omitempty"`
	SetupBaseURL    string `cbor:"9,keyasint,omitempty"`
}

const (
	maxLogoSize   = 50_000 // in bytes; every page inlines the logo
	maxSettingLen = 1000   // in bytes, for all other text
)

// DomainConnectSecretName names the secret that signs Domain Connect URLs: an RSA key in PKCS #1.
const DomainConnectSecretName = "domain-connect"

// VerifyAllTenants is the value of [Settings.AlwaysVerifyTenant] that makes DNS checks verify the
// domains of every tenant, although verification is otherwise off. The demo, authd dev, uses it
// when it simulates the DNS of all customers.
const VerifyAllTenants = "*"

// RequiresVerification reports whether d must be verified by a check of the customer's DNS.
func (s Settings) RequiresVerification(d *Domain) bool {
	isNamed := s.AlwaysVerifyTenant != "" && d.Tenant == s.AlwaysVerifyTenant
	return !s.VerificationDisabled || s.AlwaysVerifyTenant == VerifyAllTenants || isNamed
}

// ETag returns the ETag of s.
func (s Settings) ETag() apply.ETag { return apply.HashETag(s) }

// Settings returns the cluster's settings.
func (st State) Settings() Settings {
	s := st.nonPlatformSettings
	s.Settings = st.platformConfig.Settings()
	return s
}

// Bootstrapped reports whether st includes the cluster's initial state. Until a joining node has
// received that, it has no tokens or domains. But the lack of tokens would not tell: a working
// cluster may have none either, because root on a node needs no token.
func (st State) Bootstrapped() bool { return st.nonPlatformSettings.ClusterID != "" }

// storeNonPlatformSettings stores s without the part that platform.Config holds.
func (w *writer) storeNonPlatformSettings(s Settings) {
	s.Settings = platform.Settings{}
	w.nonPlatformSettings = s
}

// SetSettings is the command that updates the cluster's settings. ClusterID can be set only once.
type SetSettings struct {
	Settings Settings `cbor:"1,keyasint"`
	// DomainConnectKey, if not nil, is a new private key, sealed as [DomainConnectSecretName].
	DomainConnectKey []byte `cbor:"2,keyasint,omitempty"`
}

func (SetSettings) Code() apply.Code { return 1 }

// setSettings validates and stores the cluster's settings.
func (w *writer) setSettings(c SetSettings) Result {
	old := w.Settings()
	s := c.Settings
	if r := apply.CheckDisplayText("cluster_id", s.ClusterID); r != nil {
		return rejected(r)
	}
	if old.ClusterID != "" && s.ClusterID != old.ClusterID {
		return rejected(apply.Conflict("cluster_id", "the cluster ID is %s and cannot be changed to %s",
			apply.Quote(old.ClusterID), apply.Quote(s.ClusterID)))
	}
	if s.Brand != "" && (!isValidLabel(s.Brand) || len(s.Brand) > maxBrandLen) {
		return rejected(apply.Invalid("brand_label",
			"%s must be a single label of at most %d letters, digits and hyphens", apply.Quote(s.Brand), maxBrandLen))
	}
	if s.KeyTiming != old.KeyTiming && w.domains.Len() > 0 {
		return rejected(apply.Conflict("", "the timing of keys cannot change while there are domains"))
	}
	fields := s.fields()
	for _, name := range slices.Sorted(maps.Keys(fields)) {
		if text := fields[name]; len(text) > maxSettingLen || apply.HasControlChars(text) {
			return rejected(apply.Invalid(name, "%s must be at most %d bytes long and contain no control characters",
				apply.Quote(text), maxSettingLen))
		}
	}
	if logo := s.Appearance.Logo; len(logo) > maxLogoSize || !apply.IsPrintableASCII(logo) {
		return rejected(apply.Invalid("logo", "the logo must be an ASCII data URL of at most %d bytes", maxLogoSize))
	}
	if s.DomainConnect.Provider == "" {
		w.nodes.RemoveSecret(DomainConnectSecretName)
	} else if c.DomainConnectKey != nil {
		key := nodes.Secret{Name: DomainConnectSecretName, Sealed: c.DomainConnectKey}
		if _, r := w.nodes.StoreSecret(key, true); r != nil {
			return rejected(r)
		}
	}
	s.Settings = s.Settings.WithDerivedDMARCPolicyName(old.Settings)
	if s == old {
		return resultUnchanged
	}
	if r := w.platformConfig.SetSettings(w, s.Settings); r != nil {
		return rejected(r)
	}
	w.storeNonPlatformSettings(s)
	if old.ClusterID == "" {
		w.rewoundAt = w.time // This cluster may replace one of which nothing is left.
	}
	checksSameDomains := s.VerificationDisabled == old.VerificationDisabled &&
		s.AlwaysVerifyTenant == old.AlwaysVerifyTenant
	if !checksSameDomains && w.domains.Len() > 0 {
		w.queueReschedule(rescheduleAllPools)
	}
	w.Audit(api.ObjectSettings, "", old.fields(), fields)
	return resultChanged
}

func (s Settings) fields() apply.Fields {
	logo := "" // the audit log has room only for a hash
	if s.Appearance.Logo != "" {
		logo = fmt.Sprintf("image %.4x", sha256.Sum256([]byte(s.Appearance.Logo)))
	}
	return apply.Fields{
		"verification_disabled":   strconv.FormatBool(s.VerificationDisabled),
		"brand_label":             s.Brand,
		"hidden_primaries":        strconv.FormatBool(s.HideNodesBehindSecondaries),
		"dmarc_report_host":       s.DMARCReportHost.Host(),
		"acme_directory":          s.ACMEDirectoryURL,
		"domain_connect_provider": s.DomainConnect.Provider,
		"storage_version_pinned":  strconv.FormatBool(s.StorageVersionPinned),
		"logo":                    logo,
		"name":                    s.Appearance.Name,
		"color":                   s.Appearance.Color,
		"home_url":                s.Appearance.HomeURL,
		"return_url":              s.Appearance.ReturnURL,
		"help_contact":            s.Appearance.HelpContact,
		"tagline":                 s.Appearance.Tagline,
		"tagline_language":        s.Appearance.TaglineLanguage,
		"setup_base_url":          s.Appearance.SetupBaseURL,
	}
}
