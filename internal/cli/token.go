package cli

import (
	"fmt"
	"io"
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

	RevokeCompromised tokenRevokeCompromisedCmd `cmd:"" help:"Revoke a stolen token, and the keys that it could use."`
}

func (tokenCmd) Help() string {
	return `Give each program and each person a separate token with the narrowest role that they need.

    authd token add --role staff --note Ada
    authd token list
    authd token revoke 3f9a0c12
`
}

type tokenAddCmd struct {
	Role           string   `required:"" help:"Role of the token: admin, app, staff, signer, backup, tls_proxy or metrics."`
	AllowedSubnets []string `placeholder:"PREFIX" help:"Accept the token only from these networks, in CIDR notation."`
	Expires        string   `placeholder:"DURATION" help:"Lifetime, such as 720h, or never (default: 2160h for the admin role, otherwise never)."`
	Note           string   `help:"Description of the token's purpose."`

	Tenant                 *string  `placeholder:"ID" help:"With the signer role, restrict the token to this tenant's keys."`
	Pools                  []string `placeholder:"ID" help:"With the signer role, restrict the token to the keys of domains in these pools."`
	EnforcesFrom           bool     `help:"With the signer role, declare that the mail servers restrict each tenant to the From: domains that authd lists for it."`
	Tracked                bool     `help:"For one signer with key files, which can delay all planned revocations."`
	KeyLocation            string   `placeholder:"nodes" enum:"nodes," default:"" help:"With the signer role, set to nodes to keep private keys on the nodes, which then sign for the mail servers."`
	MaxSignaturesPerMinute uint32   `placeholder:"N" help:"With --key-location nodes, the maximum number of signatures per minute on each node. A message needs one signature per algorithm."`
	Save                   string   `placeholder:"FILE" help:"Write the token to this new file, readable only by you, instead of printing it."`
}

func (tokenAddCmd) Help() string {
	return `Store the token securely. It cannot be shown again, because authd keeps only its hash.

To prevent one tenant's mail from being signed with another tenant's key, authd must know the
sender. Restrict the mail server's token to one tenant, name the tenant in each request, or declare
with --enforces-from that the mail server enforces this itself.

A token that is restricted with --tenant or --pools cannot use imported keys, because other domains
may share them.

Examples:

    authd token add --role app --note "our application"
    authd token add --role signer --enforces-from --allowed-subnets 192.0.2.0/24 --note "mail servers"
    authd token add --role signer --enforces-from --key-location nodes --save signer.token
    authd token add --role signer --tenant acme --pools bulk
    authd token add --role staff --note Ada --expires 720h
    authd token add --role backup --save backup.token
    authd token add --role tls_proxy --note "web servers for links"
    authd token add --role metrics --note Prometheus --save metrics.token
`
}

func (c *tokenAddCmd) Run(s *session) error {
	body := api.AddTokenRequest{Role: c.Role, AllowedSubnets: c.AllowedSubnets, Note: c.Note, NeverExpires: c.Expires == "never",
		Tracked: c.Tracked,
		Pools:   c.Pools, EnforcesFrom: c.EnforcesFrom, KeyLocation: c.KeyLocation,
		MaxSignaturesPerMinute: c.MaxSignaturesPerMinute}
	if c.Tenant != nil {
		if *c.Tenant == "" { // an unset shell variable must not create a token for all tenants
			return cmdenv.Usagef("--tenant is empty: specify a tenant, or omit the flag to allow all tenants")
		}
		body.Tenant = *c.Tenant
	}
	if c.Pools != nil && len(c.Pools) == 0 {
		return cmdenv.Usagef("--pools is empty: specify a pool, or omit the flag to allow all pools")
	}
	if c.Expires != "" && !body.NeverExpires {
		ttl, err := time.ParseDuration(c.Expires)
		if err != nil || ttl <= 0 {
			return cmdenv.Usagef("--expires: %q must be a positive duration, such as 720h, or \"never\"", c.Expires)
		}
		body.TTL = c.Expires
	}
	var t api.CreatedToken
	create := func() (string, error) {
		var err error
		t, err = s.api.AddToken(s.Ctx, body)
		return string(t.Secret), err
	}
	warn := func() {
		if t.PropagationWarning != "" {
			fmt.Fprintln(s.Stderr, "warning:", t.PropagationWarning)
		}
	}
	if c.Save != "" {
		if err := cmdenv.SaveSecret(c.Save, create); err != nil {
			return err
		}
		warn()
		_, err := fmt.Fprintf(s.Stdout, "token %s saved to %s, valid %s\n", t.Details.ID, c.Save, describeTokenValidity(t.Details))
		return err
	}
	if _, err := create(); err != nil {
		return err
	}
	warn()
	if t.Details.ExpiresAt != nil && c.Expires == "" {
		fmt.Fprintf(s.Stderr, "The token is valid %s. Use --expires to choose another lifetime.\n", describeTokenValidity(t.Details))
	}
	return s.printLineOrJSON(t, "%s", string(t.Secret))
}

// describeTokenValidity returns a phrase such as "until it is revoked" that states when t expires.
func describeTokenValidity(t api.Token) string {
	if t.ExpiresAt == nil {
		return "until it is revoked"
	}
	return "until " + formatTime(t.ExpiresAt)
}

type tokenListCmd struct{}

func (tokenListCmd) Help() string { return "    authd token list\n" }

func (c *tokenListCmd) Run(s *session) error {
	items, err := collectAll(s.api.ListTokens(s.Ctx))
	if err != nil {
		return err
	}
	return s.printTableOrJSON(items, func(w io.Writer) {
		writeRow(w, "ID", "ROLE", "ALLOWED SUBNETS", "CREATED", "EXPIRES", "NOTE")
		for _, t := range items {
			expires := "never"
			if t.ExpiresAt != nil {
				expires = formatTime(t.ExpiresAt)
				if !t.ExpiresAt.After(time.Now()) {
					expires = "expired"
				}
			}
			writeRow(w, t.ID, t.Role, strings.Join(t.AllowedSubnets, " "), formatTime(&t.CreatedAt), expires, t.Note)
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

    authd token revoke 3f9a0c12
`
}

func (c *tokenRevokeCmd) Run(s *session) error {
	if err := s.api.RevokeToken(s.Ctx, c.ID, api.WithReason(c.Reason)); err != nil {
		return err
	}
	return s.printLineOrJSON(nil, "token %s revoked", c.ID)
}

type tokenRevokeCompromisedCmd tokenRevokeCmd

func (tokenRevokeCompromisedCmd) Help() string {
	return `Starts an emergency for every key that the token could use. The output says until when forged mail
can verify, and what only you or a customer can end. The token may already be revoked.

    authd token revoke-compromised 3f9a0c12 --reason "break-in on mx1"
`
}

func (c *tokenRevokeCompromisedCmd) Run(s *session) error {
	reply, err := s.api.RevokeCompromisedToken(s.Ctx, c.ID, api.WithReason(c.Reason))
	if err != nil {
		return err
	}
	return s.printTableOrJSON(reply, func(w io.Writer) {
		fmt.Fprintf(w, "token %s revoked\n", c.ID)
		if reply.Review != "" {
			fmt.Fprintln(w, reply.Review)
		}
		if reply.Rotation == nil {
			fmt.Fprintln(w, "Its role cannot use keys, so DNS is unchanged.")
			return
		}
		fmt.Fprint(w, "If a mail server used this token, give it a new one and restart its agent or milter.\n\n")
		printRotation(w, reply.Rotation)
	})
}
