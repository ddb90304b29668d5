package cli

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"strings"
	"time"

	"authd/api"
	"authd/internal/cmdenv"
)

// tokenCmd implements "authd token".
type tokenCmd struct {
	clientFlags

	Add    tokenAddCmd    `cmd:"" help:"Create an API token. The secret is shown only once."`
	List   tokenListCmd   `cmd:"" help:"List API tokens."`
	Revoke tokenRevokeCmd `cmd:"" help:"Revoke an API token."`

	RevokeCompromised tokenRevokeCompromisedCmd `cmd:"" help:"Revoke stolen tokens, and the keys that they could use."`
}

func (tokenCmd) Help() string {
	return `Give each program and each person a separate token with the narrowest role that they need.

    authd token add --role staff --note Ada
    authd token list
    authd token revoke 3f9a0c12
`
}

type tokenAddCmd struct {
	Role           string   `required:"" help:"One of admin, app, staff, signer, backup, tls_proxy and metrics."`
	AllowedSubnets []string `placeholder:"PREFIX" help:"Accept the token only from these networks, in CIDR notation."`
	Note           string   `help:"Description of the token's purpose."`
	Save           string   `placeholder:"FILE" help:"Write the token to this new, private file, and do not print it."`

	TTL          string `xor:"ttl" placeholder:"DURATION" help:"Lifetime (default: 2160h for admin, else unlimited)."`
	NeverExpires bool   `xor:"ttl" help:"Keep an admin token valid until it is revoked."`

	Tenant       string `placeholder:"ID" help:"Restrict a mail server to this tenant's keys."`
	EnforcesFrom bool   `help:"Declare that the mail server restricts each tenant to its own From domains."`
	KeyLocation  string `placeholder:"nodes" enum:"nodes," default:"" help:"Let the nodes sign, and keep the keys."`

	MaxSignaturesPerMinute uint32 `placeholder:"N" help:"With --key-location nodes, the limit on each node."`
}

func (tokenAddCmd) Help() string {
	return `Store the token securely. It cannot be shown again, because authd keeps only its hash.

To prevent one tenant's mail from being signed with another tenant's key, authd must know the
sender. Restrict the mail server's token to one tenant, name the tenant in each request, or declare
with --enforces-from that the mail server enforces this itself.

A token that is restricted with --tenant cannot use imported keys, because other domains may share
them.

Examples:

    authd token add --role app --note "our application"
    authd token add --role signer --enforces-from --allowed-subnets 192.0.2.0/24 --note "mail servers"
    authd token add --role signer --enforces-from --key-location nodes --save signer.token
    authd token add --role signer --tenant acme
    authd token add --role staff --note Ada --ttl 720h
    authd token add --role backup --save backup.token
    authd token add --role tls_proxy --note "web servers for links"
    authd token add --role metrics --note Prometheus --save metrics.token
`
}

func (c *tokenAddCmd) Run(s *session) error {
	if ttl, _ := time.ParseDuration(c.TTL); c.TTL != "" && ttl <= 0 {
		return cmdenv.Usagef("--ttl: %q is not a positive duration, such as 720h", c.TTL)
	}
	var t api.CreatedToken
	err := cmdenv.SaveSecret(c.Save, func() (_ string, err error) {
		t, err = s.api.AddToken(s.Ctx, api.AddTokenRequest{
			Role:                   c.Role,
			AllowedSubnets:         c.AllowedSubnets,
			Note:                   c.Note,
			TTL:                    c.TTL,
			NeverExpires:           c.NeverExpires,
			Tenant:                 c.Tenant,
			EnforcesFrom:           c.EnforcesFrom,
			KeyLocation:            c.KeyLocation,
			MaxSignaturesPerMinute: c.MaxSignaturesPerMinute,
		})
		return string(t.Secret), err
	})
	if errors.Is(err, fs.ErrExist) {
		return hintError{err, "No token was added. To replace the one in that file, delete the file first."}
	}
	if err != nil {
		return err
	}
	if t.PropagationWarning != "" {
		fmt.Fprintln(s.Stderr, "warning:", t.PropagationWarning)
	}
	until := cmp.Or(formatTime(t.Details.ExpiresAt), "it is revoked")
	if c.Save != "" {
		return s.printLineOrJSON(t.Details, "token %s saved to %s, valid until %s", t.Details.ID, c.Save, until)
	}
	if t.Details.ExpiresAt != nil && c.TTL == "" {
		fmt.Fprintf(s.Stderr, "The token is valid until %s. Use --ttl to choose another lifetime.\n", until)
	}
	return s.printLineOrJSON(t, "%s", string(t.Secret))
}

type tokenListCmd struct{}

func (tokenListCmd) Help() string { return "    authd token list\n" }

func (c *tokenListCmd) Run(s *session) error {
	items, err := collectAll(s.api.ListTokens(s.Ctx))
	if err != nil {
		return err
	}
	return s.printTableOrJSON(items, func(w io.Writer) {
		writeRow(w, "ID", "ROLE", "TENANT", "ALLOWED SUBNETS", "CREATED", "EXPIRES", "NOTE")
		for _, t := range items {
			expires := "never"
			if t.ExpiresAt != nil {
				expires = formatTime(t.ExpiresAt)
				if !t.ExpiresAt.After(time.Now()) {
					expires = "expired"
				}
			}
			subnets := strings.Join(t.AllowedSubnets, " ")
			writeRow(w, t.ID, t.Role, t.Tenant, subnets, formatTime(&t.CreatedAt), expires, t.Note)
		}
	})
}

type tokenRevokeCmd struct {
	ID     string `arg:"" help:"Token ID, as shown by \"authd token list\"."`
	Reason string `help:"Reason to record in the audit log."`
}

func (tokenRevokeCmd) Help() string {
	return `Keys that were fetched with the token remain valid. If it was stolen, use
"authd token revoke-compromised".

The command asks first if the token is in use: if a node has seen it within 26 hours or, for an agent's
token, within two minutes. A node forgets that when it restarts.

    authd token revoke 3f9a0c12
`
}

func (c *tokenRevokeCmd) Run(s *session) error {
	if err := s.api.RevokeToken(s.Ctx, c.ID, api.WithReason(c.Reason)); err != nil {
		return err
	}
	return s.printLineOrJSON(nil, "token %s revoked", c.ID)
}

type tokenRevokeCompromisedCmd struct {
	IDs          []string  `arg:"" name:"id" help:"IDs of all stolen tokens (at most 80), as shown by \"authd token list\"."`
	CreatedSince time.Time `placeholder:"TIME" help:"Also revoke all tokens created from then on, such as 2027-01-31T08:00:00Z."`
	Reason       string    `help:"Reason to record in the audit log."`
}

func (tokenRevokeCompromisedCmd) Help() string {
	return `Starts one emergency, for all keys or for those of the tokens' tenant. The command does not ask
first, and cannot be undone. The output says until when forged mail can verify, and what only you or
a customer can end. The tokens may already be revoked.

Name all of the thief's tokens at once, because a second emergency treats the new keys as stolen too.

A stolen admin token may have created others. If any token is newer, give the earliest possible time
of the theft with --created-since. That revokes all tokens but yours that were created from then on,
also those of your mail servers, so first look at "authd token list".

    authd token revoke-compromised 3f9a0c12 7d41e6b0 --reason "break-in on mx1"
    authd token revoke-compromised 3f9a0c12 --created-since 2027-01-31T08:00:00Z
`
}

func (c *tokenRevokeCompromisedCmd) Run(s *session) error {
	options := api.CompromisedTokenOptions{OtherTokens: c.IDs[1:], CreatedSince: c.CreatedSince}
	reply, err := s.api.RevokeCompromisedToken(s.Ctx, c.IDs[0], options, api.WithReason(c.Reason))
	if err != nil {
		return err
	}
	subject := "It"
	if len(c.IDs) > 1 {
		subject = "They"
	}
	return s.printTableOrJSON(reply, func(w io.Writer) {
		for _, id := range c.IDs {
			fmt.Fprintln(w, "token", id, "revoked")
		}
		if reply.Review != "" {
			fmt.Fprintln(w, reply.Review)
		}
		if reply.Rotation == nil {
			fmt.Fprintln(w, subject, "could not use keys, so DNS is unchanged.")
			return
		}
		fmt.Fprint(w, "If a mail server used a revoked token, give it a new one and restart its agent.\n\n")
		printRotation(w, reply.Rotation)
	})
}
