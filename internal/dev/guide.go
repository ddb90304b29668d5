package dev

import (
	"context"
	"fmt"
	"time"

	"authd/api"
	"authd/internal/node"
)

// Commands that authd dev tells visitors to type.
func rotate(domain string) string { return "authd rotate " + domain }

func replaceStolen(domain string) string {
	return fmt.Sprintf("authd rotate %s --emergency --reason stolen", domain)
}

func revoke(domain, selector string) string {
	return fmt.Sprintf("authd key revoke %s %s --reason stolen", domain, selector)
}

// demonstration says what a visitor can do. It fits on one screen.
const demonstration = `
Your platform sends mail for four customers. authd has their keys, and answers DNS. A receiver verifies each
message, and the last line counts them. Soon, a key changes by itself. Try what else your customers' mail survives:

In a second terminal, in the same directory
  First                 . %s
  Change a key          %s
  Steal a key           curl -X POST http://%s/steal
  Kill the leader       kill -9 $(cat %s)
In a browser
  Delete a record       http://%s/?domain=%s
  Be a new customer     http://%s/customer
  Open the console      %s

This demo has no DNS caches, so new keys sign at once. In production, they first wait for caches to expire.

`

// guide prints what to try.
func (d *devCluster) guide(ctx context.Context, c *api.Client) error {
	// Links to set-up pages begin with it. The ports may be others since the last start.
	if appearance, err := c.Appearance(ctx); err != nil {
		return err
	} else if address := d.scheme() + d.front(); appearance.Address != address {
		if _, err := c.ChangeAppearance(ctx, api.AppearanceChange{Address: &address}); err != nil {
			return err
		}
	}
	code, err := node.CreateLoginCode(d.dir, d.token)
	if err != nil {
		return err
	}
	staff := d.scheme() + d.front() + "/login/" + code
	if d.demo && !d.examples {
		_, err := fmt.Fprintf(d.Stdout, demonstration, d.shown("env"), rotate(devCustomers[0].domain), d.panel(),
			d.shown("leader", "pid"), d.panel(), devCustomers[1].domain, d.panel(), staff)
		return err
	}
	fmt.Fprintf(d.Stdout, "\nIn a second terminal, first type:  . %s\nYour console (this link works once):  %s\n", d.shown("env"), staff)
	if d.demo {
		fmt.Fprintf(d.Stdout, "Be a customer:  http://%s/customer\nTheir DNS provider:  http://%[1]s\n", d.panel())
	}
	for i := 1; i <= d.nodes; i++ {
		fmt.Fprintf(d.Stdout, "%s  DNS %s  API %s\n", nodeID(i), d.dns(i), d.url(i))
	}
	_, err = fmt.Fprintln(d.Stdout, "ready")
	return err
}

// untilChange is how long visitors can read before a key changes by itself.
const untilChange = 15 * time.Second

// changeKey changes a customer's key, for visitors who only watch and have seen no new key yet.
func (d *devCluster) changeKey(c *api.Client) {
	select {
	case <-d.Ctx.Done():
		return
	case <-time.After(untilChange):
	}
	if d.mail.changed.Load() {
		return
	}
	// On an error, the visitor has removed the domain or stopped the nodes.
	if _, err := c.RotateKey(d.Ctx, devWatched.domain, api.RotateRequest{}); err == nil {
		d.screen.print("%s: authd dev has changed this customer's key by itself. Change another one:  %s", devWatched.from(), rotate(devCustomers[0].domain))
	}
}
