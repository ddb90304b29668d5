// Command authd is an authoritative DNS server for platforms that send mail for
// their customers: one binary with the server (serve), a whole cluster on
// loopback to try (dev), the preparation of a real one (operator) and a client
// of the API (everything else).
//
// This package wires: configuration, certificates, processes, the command line.
// It decides nothing about DNS, keys or replication. rules_test.go keeps the
// walls between the packages.
//
// # Where things are
//
//   - The command line: cli.go lists the commands, client.go connects to the API, output.go and
//     progress.go print, dashes.go lets values begin with a dash.
//   - Commands that speak to the API: a file for each, such as check*.go, show*.go, rotate.go and settings.go.
//   - Package node has the others, and runs a node.
//   - lab*_test.go: tests with real programs in network namespaces.
package main

import (
	"context"
	"io"
	"os"
	"os/signal"
	"syscall"

	"authd/internal/cmdenv"
)

func main() {
	// Whatever this process and its libraries create is for its own user alone. What
	// others may read is made so by its name (newFile).
	syscall.Umask(0o077)
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	code := run(ctx, os.Args[1:], os.Stdin, os.Stdout, os.Stderr)
	stop()
	os.Exit(code)
}

// Exit codes.
const (
	exitDone    = 0
	exitRefused = 1 // asked for something that was refused or could not be done
	exitUsage   = 2 // asked wrongly: nothing was tried
	exitPartly  = 3 // done, but for a part of the input that somebody has to look at
)

// run is the program: main without the process around it.
func run(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	a := &cmdenv.Env{Ctx: ctx, Stdin: stdin, Stdout: cmdenv.Plain{W: stdout}, Stderr: cmdenv.Plain{W: stderr}}
	return execute(a, args)
}
