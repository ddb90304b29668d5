// Package cli is the command line of authd. It makes no decisions about DNS, keys or replication.
//
// # Where things are
//
//   - cli.go lists the commands, client.go connects to the API, and output.go and progress.go print.
//   - Each command that calls the API has its own file, such as rotate.go.
package cli
