// Package importfile parses the files that authd imports: CSV lists of customers' domains, as people
// and spreadsheets write them, and zone files, as DNS providers export them.
//
// For lists, start with [Read], whose result goes to [DryRun] and [Import]. [ReadZone] reads zone files.
//
// The package opens no files itself.
package importfile
