// Command authd is an authoritative DNS server for platforms that send mail for their customers.
// The one binary contains the server, the agent for mail servers, a demo, and a client of the API.
package main

import (
	"context"
	"os"
	"os/signal"
	"syscall"

	"authd/internal/cli"
)

func main() {
	// Files that this process and its libraries create are private to its user. Code that needs a
	// wider mode sets it explicitly.
	syscall.Umask(0o077)
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	code := cli.Run(ctx, os.Args[1:], os.Stdin, os.Stdout, os.Stderr)
	stop()
	os.Exit(code)
}
