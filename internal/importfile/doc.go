// Package importfile reads lists of customers' domains as people and spreadsheets write them (read.go, csv.go), and has a cluster
// add them (send.go). A survey of customers' DNS begins with such a list, too (customers.go).
//
// It opens no files.
package importfile
