// Package cli implements the authd command line. It parses arguments, calls the API or starts a
// process, and prints the result. It makes no decisions about DNS, keys or replication.
//
// Start with [Run] and [rootCmd], which lists every command. Package kong derives the names
// of commands and flags from struct fields, and calls the Run, Help and AfterApply methods by name.
// A command that calls the API embeds clientFlags and receives a session, which holds the API
// client and prints replies as tables or JSON.
//
// The grammar is "authd NOUN VERB [NAME] [flags]", with one file for each noun. The verbs list,
// show and check never write. Flags have the names of JSON fields, and never select another action.
package cli
