// Command authd-connector registers customers' domains at Amazon SES, Mailgun and Postmark, and
// keeps their DKIM keys in sync with an authd cluster.
package main

import (
	"context"
	"os"
	"os/signal"
	"syscall"

	"authd/internal/connector"
)

func main() {
	syscall.Umask(0o077)
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	code := connector.Main(ctx, os.Args[1:], os.Stdout, os.Stderr)
	stop()
	os.Exit(code)
}
