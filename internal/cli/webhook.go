package cli

import (
	"cmp"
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

	Add    webhookAddCmd    `cmd:"" help:"Add a webhook that delivers events to a URL."`
	List   webhookListCmd   `cmd:"" help:"List webhooks."`
	Test   webhookTestCmd   `cmd:"" help:"Send a test message and show the response."`
	Replay webhookReplayCmd `cmd:"" help:"Redeliver events, or retry immediately after a failure."`
	Delete webhookDeleteCmd `cmd:"" help:"Delete a webhook."`
}

func (webhookCmd) Help() string {
	return `    authd webhook add https://hooks.example/authd --event-types "domain.*,key.revoked"
    authd webhook test 3f9a0c1211a5d0be
    authd webhook list
`
}

type webhookAddCmd struct {
	URL           string   `arg:"" help:"URL that receives the events, such as https://hooks.example/authd."`
	EventTypes    []string `placeholder:"TYPE" help:"Types to deliver, such as domain.*,key.revoked (default: all)."`
	StartAfterSeq *uint64  `placeholder:"N" help:"Start delivery after event N (default: start with the next event)."`
	Note          string   `help:"Description of the webhook's purpose."`
}

func (webhookAddCmd) Help() string {
	return `The leader posts each event as JSON, signed according to Standard Webhooks 1.0.0, so your endpoint
can verify it with an existing library. The signing secret is printed only once. See
docs/how-to/webhooks.md for how to handle events.

A failed delivery is retried for five days, and delays no other event. So events arrive in any order,
and perhaps more than once, with the same webhook-id. The endpoint must be reachable from the
Internet over HTTPS on port 443.

Examples:

    authd webhook add https://hooks.example/authd --event-types "domain.*,key.revoked"
    authd webhook test 3f9a0c1211a5d0be
`
}

func (c *webhookAddCmd) Run(s *session) error {
	hook := api.NewWebhook{URL: c.URL, EventTypes: c.EventTypes, StartAfterSeq: c.StartAfterSeq, Note: c.Note}
	created, err := s.api.AddWebhook(s.Ctx, hook)
	if err != nil {
		return err
	}
	return s.printLineOrJSON(created, "webhook %s added\nsecret %s", created.Webhook.ID, string(created.Secret))
}

type webhookListCmd struct{}

func (webhookListCmd) Help() string {
	return `Also shows the leader's last 20 delivery attempts for each webhook that fails.

    authd webhook list
`
}

func (c *webhookListCmd) Run(s *session) error {
	hooks, err := s.api.ListWebhooks(s.Ctx)
	if err != nil {
		return err
	}
	for i, hook := range hooks {
		if hook.State == "ok" {
			continue
		}
		if hooks[i], err = s.api.GetWebhook(s.Ctx, hook.ID); err != nil {
			return err
		}
	}
	return s.printTableOrJSON(hooks, func(w io.Writer) {
		writeRow(w, "ID", "URL", "TYPES", "STATE", "LAST EVENT", "FAILING SINCE", "NOTE")
		for _, h := range hooks {
			types := strings.Join(h.EventTypes, ",")
			writeRow(w, h.ID, h.URL, types, h.State, h.DeliveredThroughSeq, formatTime(h.FailingSince), h.Note)
		}
		for _, h := range hooks {
			if h.State != "ok" {
				fmt.Fprintf(w, "\n%s is %s: %s\n", h.ID, h.State, cmp.Or(h.DisabledReason, "deliveries are retried"))
			}
			for _, a := range h.RecentAttempts {
				response := formatWebhookResponse(a)
				writeRow(w, formatTime(&a.FinishedAt), a.EventSeq, a.MessageType, a.Domain, response)
			}
		}
	})
}

// formatWebhookResponse returns a one-line summary of a delivery attempt: the HTTP status, with the
// start of the body on failure, or the error if there was no response.
func formatWebhookResponse(a api.WebhookAttempt) string {
	if a.HTTPStatus == 0 {
		return a.Error
	}
	text := strconv.Itoa(a.HTTPStatus)
	if reply := strings.TrimSpace(a.ResponseBody); reply != "" && !a.Accepted {
		text += " " + strconv.Quote(reply[:min(len(reply), 100)])
	}
	return text
}

type webhookTestCmd struct {
	ID string `arg:"" help:"Webhook ID, as shown by \"authd webhook list\"."`
}

func (webhookTestCmd) Help() string {
	return `The node that handles the request sends a message of type webhook.test. The exit status is 1 if the
endpoint does not accept it.

    authd webhook test 3f9a0c1211a5d0be
`
}

func (c *webhookTestCmd) Run(s *session) error {
	a, err := s.api.TestWebhook(s.Ctx, c.ID)
	if err != nil {
		return err
	}
	if a.HTTPStatus == 0 && !s.outputJSON {
		return fmt.Errorf("no response from the endpoint: %s", a.Error)
	}
	err = s.printLineOrJSON(a, "the endpoint responded with %s after %.3f s",
		formatWebhookResponse(a), a.DurationSeconds)
	if err != nil || a.Accepted {
		return err
	}
	return errors.New("the endpoint did not accept the message: it must respond with a 2xx status")
}

type webhookReplayCmd struct {
	ID     string  `arg:"" help:"Webhook ID, as shown by \"authd webhook list\"."`
	After  *uint64 `placeholder:"N" help:"Redeliver all events after event N (default: continue where it stopped)."`
	Reason string  `help:"Reason to record in the audit log."`
}

func (webhookReplayCmd) Help() string {
	return `After a failed delivery, the leader retries with increasing delays. This command retries
immediately, and re-enables a disabled webhook. With --after, events that were already delivered are
sent again with their original webhook-id. The cluster retains the last 100,000 events.

    authd webhook replay 3f9a0c1211a5d0be
    authd webhook replay 3f9a0c1211a5d0be --after 81234
`
}

func (c *webhookReplayCmd) Run(s *session) error {
	hook, err := s.api.ReplayWebhook(s.Ctx, c.ID, c.After, api.WithReason(c.Reason))
	if err != nil {
		return err
	}
	return s.printLineOrJSON(hook, "webhook %s resumed after event %d", hook.ID, hook.DeliveredThroughSeq)
}

type webhookDeleteCmd struct {
	ID string `arg:"" help:"Webhook ID, as shown by \"authd webhook list\"."`
}

func (webhookDeleteCmd) Help() string { return "    authd webhook delete 3f9a0c1211a5d0be\n" }

func (c *webhookDeleteCmd) Run(s *session) error {
	if err := s.confirm("webhook " + c.ID + " would lose its secret and its undelivered events."); err != nil {
		return err
	}
	if err := s.api.DeleteWebhook(s.Ctx, c.ID); err != nil {
		return err
	}
	return s.printLineOrJSON(nil, "webhook %s deleted", c.ID)
}
