package domainconnect

import (
	"crypto/sha256"
	"encoding/base32"
	"fmt"
	"strings"

	"authd/api"
)

// These template variables hold what differs between customers: the domain's ID, and the suffix of
// the labels that the customer adds.
const (
	idTemplateVariable     = "id"
	suffixTemplateVariable = "tail"
)

// A Platform describes the platform in its role as a Domain Connect service provider.
type Platform struct {
	// ProviderID is the platform's own domain, under which DNS providers register its templates.
	ProviderID string
	// Name is the platform's name as shown to customers.
	Name string
	// KeyDomain is the domain below which the public signing keys are published.
	KeyDomain string
	// RedirectHost is the host to which providers may redirect customers afterwards. It may be
	// empty.
	RedirectHost string
}

// An ApplyRequest is a template together with the parameters that a DNS provider needs to apply it
// to one domain.
type ApplyRequest struct {
	Template api.DomainConnectTemplate
	// Domain is the zone at the provider, and Host is an optional subdomain in it. The template's
	// records are relative to both.
	Domain, Host string
	// ID and LabelSuffix are the values of the template's variables. LabelSuffix is empty if the
	// domain has custom labels.
	ID, LabelSuffix string
	// Account is the name of the platform account that will send mail. The provider shows it on the
	// consent page.
	Account string
}

// NewApplyRequest builds the template for d, which also fits every domain with the same record
// names, and the parameters that apply it. The account will send the mail, and the customer adds
// the records to zone.
//
// The template's service ID is derived from its records. A provider that knows the ID therefore
// adds exactly the records that authd requires, and an old template stops matching when the
// platform changes its names.
func NewApplyRequest(p Platform, account string, d api.Domain, zone string) (ApplyRequest, error) {
	base := d.Name
	if d.Mode == api.ModeDelegated {
		_, base, _ = strings.Cut(d.Name, ".") // providers do not add NS records at the base name itself
	}
	app := ApplyRequest{
		Domain:      zone,
		ID:          d.ID,
		LabelSuffix: commonLabelSuffix(d.Records),
		Account:     SanitizeName(account),
	}
	var ok bool
	if app.Host, ok = relativeName(base, zone); !ok {
		return app, fmt.Errorf("build template for %s: the customer would have to delegate all of %s", d.Name, zone)
	}
	app.Template = api.DomainConnectTemplate{
		ProviderID: p.ProviderID, ProviderName: p.Name, ServiceName: "Mail from your own domain", Version: 2,
		Description: "Lets the platform send mail as the customer's domain. Keys and addresses change " +
			"behind these records.",
		VariableDescription: idTemplateVariable + ": a random ID of the domain, chosen by the platform. " +
			suffixTemplateVariable + ": characters that no other name of the domain ends with. " +
			"The customer's records contain both permanently.",
		SyncPubKeyDomain: p.KeyDomain, SyncRedirectDomain: p.RedirectHost,
		Shared: true, SharedProviderName: true,
		// Otherwise a provider may replace one tenant's records when a second applies the template.
		MultiInstance: true,
	}
	hash := sha256.New()
	fmt.Fprintln(hash, p.KeyDomain, accountParam) // a template without this parameter would hide the sending account
	for _, r := range d.Records {
		host, ok := relativeName(r.Name, base)
		target := strings.TrimSuffix(r.Value, ".")
		pointsTo := strings.Replace(target, d.ID, "%"+idTemplateVariable+"%", 1)
		if !ok || host == "" || pointsTo == target {
			return app, fmt.Errorf("build template for %s: record %s %s %s is specific to this customer",
				d.Name, r.Name, r.Type, r.Value)
		}
		if app.LabelSuffix != "" {
			host = strings.Replace(host, "-"+app.LabelSuffix, "-%"+suffixTemplateVariable+"%", 1)
		}
		app.Template.Records = append(app.Template.Records, api.DomainConnectRecord{
			Type:     r.Type,
			Host:     host,
			PointsTo: pointsTo,
			TTL:      r.TTL,
		})
		fmt.Fprintln(hash, r.Type, host, pointsTo)
	}
	if len(app.Template.Records) == 0 {
		return app, fmt.Errorf("build template for %s: no records to add", d.Name)
	}
	prefix := "mail-names-"
	if d.Mode == api.ModeDelegated {
		prefix = "mail-zone-"
	}
	app.Template.ServiceID = prefix + strings.ToLower(base32.StdEncoding.EncodeToString(hash.Sum(nil)[:5]))
	return app, nil
}

// commonLabelSuffix returns the text after the last hyphen in the first label of the CNAME records,
// or "" unless all have the same. It ignores DMARC records.
func commonLabelSuffix(records []api.Record) (suffix string) {
	for _, r := range records {
		label, _, _ := strings.Cut(r.Name, ".")
		labelSuffix := label[strings.LastIndex(label, "-")+1:]
		switch {
		case r.Type != "CNAME" || r.Purpose == api.PurposeDMARC:
		case labelSuffix == label || (suffix != "" && labelSuffix != suffix):
			return ""
		default:
			suffix = labelSuffix
		}
	}
	return suffix
}

// relativeName returns name relative to parent, or "" if they are equal. It reports whether name is
// at or below parent.
func relativeName(name, parent string) (string, bool) {
	if name == parent {
		return "", true
	}
	return strings.CutSuffix(name, "."+parent)
}
