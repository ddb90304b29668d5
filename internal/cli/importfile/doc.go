// Package importfile parses CSV lists of customers' domains, as people and spreadsheets write them,
// and imports them through the API.
//
// Start with [Read], whose result goes to [DryRun] and [Import].
//
// The package opens no files itself.
package importfile
