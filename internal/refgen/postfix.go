package main

import (
	"io/fs"
	"maps"
	"slices"
	"strings"

	"authd/internal/postfix"
)

// examplePostfix returns the settings of a Postfix that needs every change which a plan can have.
// Values that begin with "YOUR" stand for the operator's own.
func examplePostfix() postfix.Settings {
	written := map[string]string{
		"smtpd_milters":                                  "YOUR_MILTERS",
		"non_smtpd_milters":                              "YOUR_MILTERS, inet:127.0.0.1:8891",
		"receive_override_options":                       "YOUR_OPTIONS, no_milters",
		"smtpd_tls_security_level":                       "encrypt",
		"smtpd_relay_restrictions":                       "YOUR_RESTRICTIONS",
		"smtpd_recipient_restrictions":                   "YOUR_RESTRICTIONS",
		"smtpd_restriction_classes":                      "YOUR_CLASSES",
		"smtpd_discard_ehlo_keywords":                    "YOUR_KEYWORDS",
		"relay_recipient_maps":                           "YOUR_TABLES",
		"transport_maps":                                 "YOUR_TABLES",
		"submission/inet/smtpd_sasl_auth_enable":         "yes",
		"submission/inet/smtpd_relay_restrictions":       "YOUR_RESTRICTIONS",
		"127.0.0.1:10025/inet/smtpd_restriction_classes": "",
	}
	expanded := map[string]string{
		"config_directory":             "/etc/postfix",
		"authorized_submit_users":      "static:anyone",
		"smtp/inet/command":            "smtpd",
		"smtp/inet/chroot":             "y",
		"submission/inet/command":      "smtpd",
		"127.0.0.1:10025/inet/command": "smtpd",
	}
	maps.Copy(expanded, written)
	return postfix.Settings{Written: written, Expanded: expanded}
}

// writePostfixReference writes the changes that each flag of "authd agent connect" makes.
func writePostfixReference(page *markdown, _ fs.FS) error {
	page.paragraph("# Postfix's settings")
	page.paragraph(`This page lists what [` + "`authd agent connect`" + `](../how-to/mail-servers.md#postfix) can change in Postfix, and why. Your Postfix may need only
some of it. To see which, add ` + "`--dry-run`" + ` to the command.

A name with slashes is a service in ` + "`master.cf`" + `, or one of its options. The other settings are in ` + "`main.cf`" + `. Words that begin
with ` + "`YOUR`" + ` stand for values of your own, which the command keeps.`)

	signer := []postfix.Milter{"inet:127.0.0.1:8891"}
	var withoutFlags []postfix.Change
	for _, section := range []struct {
		heading, text string
		opts          postfix.Options
	}{
		{
			"Without flags",
			"The command adds the signing port once, and its options are then yours to change. If you have given the agent to\n" +
				"another service without logins, the command takes that for the signing port. On each service that has the agent, it\n" +
				"repairs the settings that the next section lists.",
			postfix.Options{Signer: signer},
		},
		{
			"--logins",
			"These changes apply to each service on which clients log in, except port 25. Its `content_filter` stays.",
			postfix.Options{Signer: signer, IsAgent: true, Logins: true},
		},
		{
			"--close",
			"The example has `--keep 192.0.2.40,backup`. The users of filters that hand mail back with `sendmail` are kept too.\n" +
				"The agent leaves both `smtpd_milters` and `non_smtpd_milters`. Behind postscreen, the service is `smtpd/pass`.",
			postfix.Options{Signer: signer, Close: true, Keep: []string{"192.0.2.40", "backup"}},
		},
		{
			"--bounces",
			"The example has `--bounces mailer-b`, and a filter that hands mail back on port 10025. `$uid` and `$gid` are the\n" +
				"new user's. Once Postfix receives bounces, each run keeps logins away from their mailbox, even without this flag.",
			postfix.Options{Bounces: "mailer-b"},
		},
	} {
		plan, err := postfix.NewPlan(examplePostfix(), section.opts)
		if err != nil {
			return err
		}
		var rows [][]string
		lastReason := ""
		for _, c := range plan.Changes {
			if slices.Contains(withoutFlags, c) {
				continue
			}
			reason := c.Reason
			if reason == lastReason {
				reason = "The same"
			}
			lastReason = c.Reason
			rows = append(rows, []string{describeChange(c), describeValue(c), reason})
		}
		if withoutFlags == nil {
			withoutFlags = plan.Changes
		}
		page.paragraph("## " + section.heading)
		page.paragraph(section.text)
		page.table(rows, "Setting", "Value", "Reason")
	}
	return nil
}

// describeChange names the thing that c changes.
func describeChange(c postfix.Change) string {
	noun := map[postfix.ChangeKind]string{
		postfix.AddUser:    "The user ",
		postfix.WriteTable: "The file ",
		postfix.AddService: "The service ",
	}
	return noun[c.Kind] + codeSpans(c.Name)
}

func describeValue(c postfix.Change) string {
	if c.Value == "" {
		return "Empty"
	}
	return codeSpans(strings.Split(c.Value, "\n")...)
}
