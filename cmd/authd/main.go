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
	// Whatever this process and its libraries create is for its own user alone. What
	// others may read is made so by its name (newFile).
	syscall.Umask(0o077)
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	code := cli.Run(ctx, os.Args[1:], os.Stdin, os.Stdout, os.Stderr)
	stop()
	os.Exit(code)
}
