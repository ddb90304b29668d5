package accounts

import (
	"crypto/sha256"
	"fmt"

	"authd/api"
	"authd/cluster/state/apply"
)

// An Appearance is the branding of the pages that customers see. The fields are documented at
// api.Appearance, and the API validates their contents.
type Appearance struct {
	Name            string `cbor:"1,keyasint,omitempty"`
	Color           string `cbor:"2,keyasint,omitempty"`
	Logo            string `cbor:"3,keyasint,omitempty"`
	HomeURL         string `cbor:"4,keyasint,omitempty"`
	ReturnURL       string `cbor:"5,keyasint,omitempty"`
	Help            string `cbor:"6,keyasint,omitempty"`
	Tagline         string `cbor:"7,keyasint,omitempty"`
	Address         string `cbor:"8,keyasint,omitempty"`
	TaglineLanguage string `cbor:"9,keyasint,omitempty"`
}

const (
	// maxLogoSize limits the logo, in bytes, because it is inlined in every page.
	maxLogoSize = 50_000
	// maxAppearanceFieldLen limits every field except the logo, in bytes.
	maxAppearanceFieldLen = 1000
)

// PlatformAppearance returns the platform's branding. Fields that were never set are empty.
func (a *Accounts) PlatformAppearance() Appearance { return a.platformAppearance }

// ETag returns the ETag of a.
func (a Appearance) ETag() apply.ETag { return apply.NewETag(apply.HashObject(apply.SeedETag, a)) }

// namedFields returns the name and value of each field, in the order in which events list them.
func (a *Appearance) namedFields() [9][2]string {
	return [...][2]string{
		{"name", a.Name}, {"color", a.Color}, {"logo", a.Logo}, {"home_url", a.HomeURL}, {"return_url", a.ReturnURL}, {"help_contact", a.Help}, {"tagline", a.Tagline}, {"tagline_language", a.TaglineLanguage},
		{"setup_base_url", a.Address},
	}
}

// fields describes a for the audit log, which has room only for a hash of the logo.
func (a *Appearance) fields() apply.Fields {
	f := apply.Fields{}
	for _, field := range a.namedFields() {
		f[field[0]] = field[1]
	}
	if a.Logo != "" {
		sum := sha256.Sum256([]byte(a.Logo))
		f["logo"] = fmt.Sprintf("image %x", sum[:4])
	}
	return f
}

func (a *Appearance) check() *apply.Rejection {
	for _, field := range a.namedFields() {
		if field[0] != "logo" && (len(field[1]) > maxAppearanceFieldLen || apply.HasControlChars(field[1])) {
			return apply.Invalid(field[0], "%s must be at most %d bytes long and contain no control characters", apply.Quote(field[1]), maxAppearanceFieldLen)
		}
	}
	if len(a.Logo) > maxLogoSize || !apply.IsPrintableASCII(a.Logo) {
		return apply.Invalid("logo", "the logo has %d bytes; it must be an ASCII data URL of at most %d bytes", len(a.Logo), maxLogoSize)
	}
	return nil
}

// SetAppearance changes the branding of the platform.
func (a *Accounts) SetAppearance(w apply.Writer, c SetAppearance) (changed bool, r *apply.Rejection) {
	current := a.platformAppearance
	if r := c.Appearance.check(); r != nil {
		return false, r
	}
	if c.Appearance == a.platformAppearance {
		return false, nil
	}
	a.platformAppearance = c.Appearance
	w.Audit(api.ObjectSettings, "", current.fields(), c.Appearance.fields())
	return true, nil
}
