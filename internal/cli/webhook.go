package cli

import (
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"

	"authd/api"
)

// webhookCmd implements "authd webhook".
type webhookCmd struct {
	clientFlags

	Add    webhookAddCmd    `cmd:"" help:"Have events sent to an address."`
	List   webhookListCmd   `cmd:"" help:"List webhooks."`
	Show   webhookShowCmd   `cmd:"" help:"Show a webhook, and the results of its last attempts."`
	Test   webhookTestCmd   `cmd:"" help:"Send a test message now, and show the answer."`
	Replay webhookReplayCmd `cmd:"" help:"Send events again, or continue at once after a failure."`
	Remove webhookRemoveCmd `cmd:"" help:"Remove a webhook."`
}

func (webhookCmd) Help() string {
	return `    authd webhook add https://hooks.example/authd --types "domain.*,key.needs_record"
    authd webhook test 3f9a0c1211a5d0be
    authd webhook list
`
}

type webhookAddCmd struct {
	URL    string   `arg:"" help:"Where events are sent, such as https://hooks.example/authd."`
	Tenant string   `help:"Send only this tenant's events."`
	Types  []string `placeholder:"TYPE" help:"Send only these types, such as domain.*,key.needs_record (default: all)."`
	After  *uint64  `placeholder:"N" help:"Start after this event (default: with the next one)."`
	Note   string   `help:"What it is for."`
}

func (webhookAddCmd) Help() string {
	return `The cluster's leader posts each event as JSON. Each message is signed as specified by Standard Webhooks 1.0.0, so your
receiver can verify it with an existing library. This command prints the secret that it needs. docs/webhooks.md has an
example.

Events of one domain arrive in order. If your receiver fails, the leader tries again, for five days. An event may arrive
twice: then it has the same webhook-id. Your receiver must be reachable from the Internet, over HTTPS and port 443.

Examples:

    authd webhook add https://hooks.example/authd --types "domain.*,key.needs_record"
    authd webhook add https://hooks.acme.example/mail --tenant acme
    authd webhook test 3f9a0c1211a5d0be
`
}

func (c *webhookAddCmd) Run(s *session) error {
	created, err := s.api.AddWebhook(s.Ctx, api.NewWebhook{URL: c.URL, Tenant: c.Tenant, Types: c.Types, After: c.After, Note: c.Note})
	if err != nil {
		return err
	}
	return s.printLineOrJSON(created, "webhook %s added\nsecret %s", created.Webhook.ID, string(created.Secret))
}

type webhookListCmd struct{}

func (webhookListCmd) Help() string { return "    authd webhook list\n" }

func (c *webhookListCmd) Run(s *session) error {
	items, err := collectAll(s.api.Webhooks(s.Ctx))
	if err != nil {
		return err
	}
	return s.printTableOrJSON(items, func(w io.Writer) { printWebhooks(w, items...) })
}

func printWebhooks(w io.Writer, items ...api.Webhook) {
	writeRow(w, "ID", "URL", "TENANT", "TYPES", "STATE", "LAST EVENT", "FAILING SINCE")
	for _, hook := range items {
		since := hook.DisabledAt
		if since == nil {
			since = hook.FailingSince
		}
		writeRow(w, hook.ID, hook.URL, hook.Tenant, strings.Join(hook.Types, ","), hook.State, strconv.FormatUint(hook.After, 10), formatTime(since))
	}
}

type webhookShowCmd struct {
	ID        string `arg:"" help:"Webhook, as list shows it."`
	Secret    bool   `xor:"secret" help:"Print only the secret that the receiver needs."`
	NewSecret bool   `xor:"secret" help:"Give the webhook another secret, and print it."`
}

func (webhookShowCmd) Help() string {
	return `Shows the last 20 tries, the newest first. The leader remembers them, so there are none after another node became the
leader.

    authd webhook show 3f9a0c1211a5d0be
    authd webhook show 3f9a0c1211a5d0be --secret

After --new-secret, messages have two signatures for a day: one by the new secret, and one by the former. So your receiver misses
nothing if you give it the new secret within that day.
`
}

func (c *webhookShowCmd) Run(s *session) error {
	switch {
	case c.NewSecret:
		return s.printWebhookSecret(s.api.RotateWebhookSecret(s.Ctx, c.ID))
	case c.Secret:
		return s.printWebhookSecret(s.api.WebhookSecret(s.Ctx, c.ID))
	}
	hook, err := s.api.Webhook(s.Ctx, c.ID)
	if err != nil {
		return err
	}
	if err := s.printTableOrJSON(hook, func(w io.Writer) { printWebhooks(w, hook) }); err != nil || s.outputJSON {
		return err
	}
	if hook.DisabledReason != "" {
		fmt.Fprintf(s.Stdout, "\ndisabled: %s\n", hook.DisabledReason)
	}
	if len(hook.Attempts) == 0 {
		return nil
	}
	fmt.Fprintln(s.Stdout)
	return s.printTableOrJSON(nil, func(w io.Writer) {
		writeRow(w, "AT", "EVENT", "TYPE", "DOMAIN", "ANSWER", "SECONDS")
		for _, a := range hook.Attempts {
			writeRow(w, formatTime(&a.At), strconv.FormatUint(a.Seq, 10), a.Type, a.Domain, formatWebhookResponse(a), strconv.FormatFloat(a.Seconds, 'f', 3, 64))
		}
	})
}

func (s *session) printWebhookSecret(secret api.WebhookSecret, err error) error {
	if err != nil {
		return err
	}
	return s.printLineOrJSON(secret, "%s", string(secret.Secret))
}

// formatWebhookResponse returns a one-line summary of a delivery attempt: the HTTP status, with the
// start of the body on failure, or the error if there was no response.
func formatWebhookResponse(a api.WebhookAttempt) string {
	if a.Status == 0 {
		return a.Problem
	}
	text := strconv.Itoa(a.Status)
	if reply := strings.TrimSpace(a.Reply); reply != "" && !a.OK {
		text += " " + strconv.Quote(reply[:min(len(reply), 100)])
	}
	return text
}

type webhookTestCmd struct {
	ID string `arg:"" help:"Webhook, as list shows it."`
}

func (webhookTestCmd) Help() string {
	return `The node that you ask sends a message of type webhook.test. If the receiver does not take it, the exit status is 1.

    authd webhook test 3f9a0c1211a5d0be
`
}

func (c *webhookTestCmd) Run(s *session) error {
	a, err := s.api.TestWebhook(s.Ctx, c.ID)
	if err != nil {
		return err
	}
	if a.Status == 0 && !s.outputJSON {
		return fmt.Errorf("no answer from the receiver: %s", a.Problem)
	}
	if err := s.printLineOrJSON(a, "the receiver answered %s after %.3f s", formatWebhookResponse(a), a.Seconds); err != nil || a.OK {
		return err
	}
	return errors.New("the receiver did not take the message: it must answer with a status from 200 to 299")
}

type webhookReplayCmd struct {
	ID     string  `arg:"" help:"Webhook, as list shows it."`
	After  *uint64 `placeholder:"N" help:"Send all events after this one again (default: continue at the webhook's position)."`
	Reason string  `help:"Why, for the audit."`
}

func (webhookReplayCmd) Help() string {
	return `After a failure, the leader waits longer after each attempt. When your receiver works again, replay ends the wait. It also
enables a disabled webhook. With --after, the receiver gets events again that it has had; they have the same webhook-id
as before. The cluster remembers the last 100,000 events.

    authd webhook replay 3f9a0c1211a5d0be
    authd webhook replay 3f9a0c1211a5d0be --after 81234
`
}

func (c *webhookReplayCmd) Run(s *session) error {
	hook, err := s.api.ReplayWebhook(s.Ctx, c.ID, c.After, api.WithReason(c.Reason))
	if err != nil {
		return err
	}
	return s.printLineOrJSON(hook, "webhook %s continues after event %d", hook.ID, hook.After)
}

type webhookRemoveCmd struct {
	ID string `arg:"" help:"Webhook, as list shows it."`
}

func (webhookRemoveCmd) Help() string { return "    authd webhook remove 3f9a0c1211a5d0be\n" }

func (c *webhookRemoveCmd) Run(s *session) error {
	if err := s.api.RemoveWebhook(s.Ctx, c.ID); err != nil {
		return err
	}
	return s.printLineOrJSON(nil, "webhook %s removed", c.ID)
}
