package console

import (
	"net/url"
	"strings"

	"authd/api"
)

// A setupLinkPage is the data of the page that shows a new setup link.
type setupLinkPage struct {
	api.SetupLink
	Domain, Path string
	MailtoURL    string // drafts an email with the link
}

// serveSetupLink adds a setup link for a domain, and drafts an email that contains it.
func (req *request) serveSetupLink() error {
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
		link.URL = ifElse(sessionCookie(req.r).Secure, "https://", "http://") + req.r.Host + "/s/" + string(link.Secret)
	}
	text := "Please open this page and add the DNS records that it lists, so that we can send mail as " +
		d.Name + ".\r\n\r\n" + link.URL
	mailto := "mailto:?subject=" + url.PathEscape("Set up "+d.Name) + "&body=" + url.PathEscape(text)
	return req.render("/domains", "setup-link", setupLinkPage{link, d.Name, "/domains/" + d.ID, mailto})
}
