package console

import (
	"encoding/json"
	"net/url"
	"strings"
	"time"

	"authd/api"
	"authd/internal/web/webui"
)

// A setupLinkPage is the data of the page that shows a new setup link.
type setupLinkPage struct {
	URL          string
	ExpiresAt    time.Time
	Domain, Path string
}

// MailtoURL drafts an email that contains the link.
func (p setupLinkPage) MailtoURL() string {
	name := webui.UnicodeName(p.Domain)
	text := "Please open this page and add the DNS records that it lists, so that we can send mail as " +
		name + ".\r\n\r\n" + p.URL
	return "mailto:?subject=" + url.PathEscape("Set up "+name) + "&body=" + url.PathEscape(text)
}

// addSetupLink adds a setup link for a domain, and redirects to the page that shows it. The browser
// can reload that page, or go back to it, without posting the form again. Nodes do not store links,
// so the page's URL carries the link, encrypted.
func (req *request) addSetupLink() error {
	d, err := req.GetDomain(req.ctx, req.r.PathValue("domain"))
	if err != nil {
		return err
	}
	link, err := req.AddSetupLink(req.ctx, d.ID, api.AddSetupLinkRequest{})
	if err != nil {
		return err
	}
	if !strings.HasPrefix(link.URL, "http") {
		// The public URL of the pages is not configured, so use this host.
		link.URL = webui.Origin(req.r) + "/s/" + string(link.Secret)
	}
	p := setupLinkPage{link.URL, link.ExpiresAt, d.Name, "/domains/" + d.ID}
	text, err := json.Marshal(p)
	if err != nil {
		return err
	}
	sealed, err := req.h.sealCookie(setupLinkKeyPurpose, string(text), sessionTTL)
	if err != nil {
		return err
	}
	return req.redirect(p.Path + "/setup-link?link=" + sealed)
}

func (req *request) serveSetupLink() error {
	var p setupLinkPage
	text, err := req.h.openCookie(setupLinkKeyPurpose, req.r.FormValue("link"))
	if err != nil || json.Unmarshal([]byte(text), &p) != nil {
		return req.redirectToDomain()
	}
	return req.render("/domains", "setup-link", p)
}
