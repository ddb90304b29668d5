package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"mime/quotedprintable"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"authd/api"
)

// useDevCluster does an operator's work for "authd dev", and replaces the mail server.
func (h *helpdesk) useDevCluster(web, mx net.Addr) (err error) {
	read := func(file, pattern string) string {
		text, readErr := os.ReadFile(filepath.Join(h.devDir, file))
		err = errors.Join(err, readErr)
		return string(regexp.MustCompile(pattern).Find(text))
	}
	h.nodes = read("env", `https?://\S+`)
	h.authdToken = read("app.token", `\S+`)
	adminToken := read("admin.token", `\S+`)
	if err != nil {
		return err
	}
	h.dbFile = filepath.Join(h.devDir, "helpdesk.db")
	h.baseURL = "http://" + web.String()
	h.ownTenant = "mailer"
	h.ownAddress = "helpdesk@mailer.example"
	h.bounceDomain = "send.mailer.example"
	h.pool = "with-fallback"
	h.relay = func(from, to string, text []byte) error { return simulateDelivery(mx.String(), from, to, text) }

	admin, err := api.NewClient(api.ClientConfig{NodeAddresses: strings.Split(h.nodes, ","), Token: adminToken})
	if err != nil {
		return err
	}
	defer admin.Close()
	hook := api.NewWebhook{URL: h.baseURL + "/webhook", EventTypes: []string{"domain.*"}, Note: platformName}
	existing, err := admin.ListWebhooks(h.ctx)
	for _, old := range existing {
		if old.Note == hook.Note {
			err = errors.Join(err, admin.DeleteWebhook(h.ctx, old.ID))
		}
	}
	if err != nil {
		return err
	}
	created, err := admin.AddWebhook(h.ctx, hook)
	h.webhookSecret = string(created.Secret)
	return err
}

// simulateDelivery prints a message. Recipients that begin with "bounce" or "complain" do so.
func simulateDelivery(mx, from, to string, text []byte) error {
	header, body, _ := bytes.Cut(text, []byte("\r\n\r\n"))
	body, err := io.ReadAll(quotedprintable.NewReader(bytes.NewReader(body)))
	fmt.Printf("\nReturn-Path: <%s>\n%s\n\n%s\n", from, header, body)
	switch {
	case strings.HasPrefix(to, "bounce"):
		fields := "Reporting-MTA: dns; mx.example\n\nFinal-Recipient: rfc822; " + to + "\nAction: failed\nStatus: 5.1.1"
		return submit(mx, "", from, fmt.Appendf(nil, reportFormat, "delivery-status", fields, header))
	case strings.HasPrefix(to, "complain"):
		fields := "Feedback-Type: abuse\nUser-Agent: helpdesk\nVersion: 1"
		return submit(mx, "", from, fmt.Appendf(nil, reportFormat, "feedback-report", fields, header))
	}
	return err
}

const reportFormat = `Content-Type: multipart/report; report-type=%[1]s; boundary=part

--part

This report is simulated.
--part
Content-Type: message/%[1]s

%[2]s
--part
Content-Type: text/rfc822-headers

%[3]s
--part--
`
