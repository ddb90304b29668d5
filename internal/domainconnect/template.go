package domainconnect

import (
	"crypto/sha256"
	"encoding/base32"
	"errors"
	"fmt"
	"slices"
	"strings"

	"authd/api"
)

// A template has variables for what differs between customers: the domain's ID, and what ends the names that the customer adds.
const (
	idVariable     = "id"
	suffixVariable = "tail"
)

// Platform is what a template says of its platform.
type Platform struct {
	// Provider is the platform's own domain. DNS providers know its templates by it.
	ProviderID string
	// Name is the platform's name, as customers know it.
	Name string
	// KeyDomain is where DNS has the keys of signatures.
	KeyDomain string
	// Return is the host of the pages to which customers come back; empty: there is none.
	RedirectHost string
}

// Application is a template with what a customer's provider needs to apply it.
type ApplyRequest struct {
	Template api.DomainConnectTemplate
	// Domain is the zone at the provider, and Host a name in it, or empty: the template's records are below both.
	Domain, Host string
	// ID and Tail are the values of the template's variables. Tail is empty if somebody chose the names.
	ID, Suffix string
	// Account is the name of the platform's customer that will send. The provider shows it before anybody agrees.
	Account string
}

// Apply makes the template that fits a domain and all that have the same names. account is who will send, and zone
// is the one in which the customer adds the records.
//
// The template's ID depends on its records. So a provider who says that the ID is known will add exactly
// the records that authd asks for: after the platform changed its names, the old template no longer fits.
func NewApplyRequest(p Platform, account string, d api.Domain, zone string) (ApplyRequest, error) {
	base := d.Domain
	if d.Mode == "delegated" {
		_, base, _ = strings.Cut(d.Domain, ".") // a provider adds no NS records to the name that it is asked for
	}
	app := ApplyRequest{Domain: zone, ID: d.ID, Suffix: commonLabelSuffix(d.Records), Account: SanitizeName(account)}
	var ok bool
	if app.Host, ok = relativeName(base, zone); !ok {
		return app, fmt.Errorf("making a template for %s: the customer would delegate all of %s", d.Domain, zone)
	}
	app.Template = api.DomainConnectTemplate{
		ProviderID: p.ProviderID, ProviderName: p.Name, ServiceName: "Mail from your own domain", Version: 1,
		Description:         "Lets the platform send mail as the customer's domain. Keys and addresses change behind these records.",
		VariableDescription: idVariable + ": a random ID of the domain, chosen by the platform. " + suffixVariable + ": characters that no other name of the domain ends with. The customer's records contain both permanently.",
		SyncPubKeyDomain:    p.KeyDomain, SyncRedirectDomain: p.RedirectHost,
		Shared: true, SharedProviderName: true,
	}
	hash := sha256.New()
	fmt.Fprintln(hash, p.KeyDomain, accountParam) // a template without this parameter would hide who will send
	for _, r := range d.Records {
		if r.OnlyForTXTKeys() { // for customers who cannot add the others
			continue
		}
		// The template repository rejects this host (DCTL1027), and a provider would delete the
		// customer's own wildcard to make room for it.
		if r.IsWildcard() {
			continue
		}
		host, ok := relativeName(r.Name, base)
		target := strings.TrimSuffix(r.Value, ".")
		pointsTo := strings.Replace(target, d.ID, "%"+idVariable+"%", 1)
		if !ok || host == "" || pointsTo == target {
			return app, fmt.Errorf("making a template for %s: the record %s %s %s is for this customer alone", d.Domain, r.Name, r.Type, r.Value)
		}
		if app.Suffix != "" {
			host = strings.Replace(host, "-"+app.Suffix, "-%"+suffixVariable+"%", 1)
		}
		app.Template.Records = append(app.Template.Records, api.TemplateRecord{Type: r.Type, Host: host, PointsTo: pointsTo, TTL: r.TTL})
		fmt.Fprintln(hash, r.Type, host, pointsTo)
	}
	if len(app.Template.Records) == 0 {
		return app, fmt.Errorf("making a template for %s: it asks for no records", d.Domain)
	}
	prefix := map[bool]string{true: "mail-zone-", false: "mail-names-"}[d.Mode == "delegated"]
	app.Template.ServiceID = prefix + strings.ToLower(base32.StdEncoding.EncodeToString(hash.Sum(nil)[:5]))
	return app, nil
}

// tailOf is what the labels of all names end with, behind a hyphen; empty: they have nothing in common.
func commonLabelSuffix(records []api.Record) (suffix string) {
	for _, r := range records {
		label, _, _ := strings.Cut(r.Name, ".")
		labelSuffix := label[strings.LastIndex(label, "-")+1:]
		switch {
		case r.Type != "CNAME" || r.Purpose == "dmarc" || r.IsWildcard():
		case labelSuffix == label || suffix != "" && labelSuffix != suffix:
			return ""
		default:
			suffix = labelSuffix
		}
	}
	return suffix
}

// relative is a name without the one above it; empty: it is that name.
func relativeName(name, parent string) (string, bool) {
	if name == parent {
		return "", true
	}
	return strings.CutSuffix(name, "."+parent)
}

// Records are what a provider adds for a template, with the values of its variables.
func ExpandRecords(t api.DomainConnectTemplate, domain, host string, values func(variable string) string) ([]api.Record, error) {
	parent := strings.TrimPrefix(host+"."+domain, ".")
	var out []api.Record
	for _, r := range t.Records {
		if r.Host == "" || r.Host == "@" {
			return nil, errors.New("a CNAME or NS record of the domain itself is not added")
		}
		pointsTo, err := expandVariables(r.PointsTo, values)
		if err != nil {
			return nil, err
		}
		host, err := expandVariables(r.Host, values)
		if err != nil {
			return nil, err
		}
		out = append(out, api.Record{Name: host + "." + parent, Type: r.Type, Value: pointsTo + ".", TTL: r.TTL})
	}
	return out, nil
}

// fill puts values in place of the variables, which stand between percent signs.
func expandVariables(text string, values func(string) string) (string, error) {
	parts := strings.Split(text, "%")
	if len(parts)%2 == 0 {
		return "", fmt.Errorf("%q has an unterminated variable", text)
	}
	for i := 1; i < len(parts); i += 2 {
		value := values(parts[i])
		if value == "" {
			return "", fmt.Errorf("the variable %s has no value", parts[i])
		}
		parts[i] = value
	}
	return strings.Join(parts, ""), nil
}

// Replace adds records to those of a zone, and removes what cannot stand beside them. A delegation ends all
// that is at and below its name, and an alias all that is at its name.
func MergeRecords(existing, added []api.Record) []api.Record {
	existing = slices.DeleteFunc(slices.Clone(existing), func(p api.Record) bool {
		return slices.ContainsFunc(added, func(a api.Record) bool {
			return p.Name == a.Name || a.Type == "NS" && strings.HasSuffix(p.Name, "."+a.Name)
		})
	})
	return append(existing, added...)
}
