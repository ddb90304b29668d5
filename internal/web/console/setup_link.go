package console

import (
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

// addSetupLink adds a setup link for a domain, and redirects to the page that shows it.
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
	return req.redirectWithResult(p.Path+"/setup-link", "link", setupLinkKeyPurpose, p, sessionTTL)
}

func (req *request) serveSetupLink() error {
	var p setupLinkPage
	if !req.readResult("link", setupLinkKeyPurpose, &p) {
		return req.redirect("/domains/" + url.PathEscape(req.r.PathValue("domain")))
	}
	return req.render("/domains", "setup-link", p)
}
