// Command miekg is the baseline for authd's query path: a plain [dns.Server] that answers over UDP
// from a map of prebuilt records.
//
//	miekg ADDRESS DIRECTORY
//
// It loads every *.zone file below the directory. It does only what the benchmark's questions
// need, so it has no wildcards, aliases, referrals, additional records, cookies, limits or metrics.
package main

import (
	"io/fs"
	"log"
	"os"
	"path/filepath"
	"strings"

	"github.com/miekg/dns"
)

// A recordMap holds RRsets, keyed by lower-case owner name and type.
type recordMap map[dns.Question][]dns.RR

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: miekg ADDRESS DIRECTORY")
	}
	records := make(recordMap)
	err := filepath.WalkDir(os.Args[2], func(path string, _ fs.DirEntry, err error) error {
		if err != nil || filepath.Ext(path) != ".zone" {
			return err
		}
		return records.loadZoneFile(path)
	})
	if err != nil {
		log.Fatal(err)
	}
	log.Fatal(dns.ListenAndServe(os.Args[1], "udp", records))
}

func (records recordMap) loadZoneFile(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	parser := dns.NewZoneParser(f, "", path)
	for rr, ok := parser.Next(); ok; rr, ok = parser.Next() {
		h := rr.Header()
		if soa, ok := rr.(*dns.SOA); ok {
			h.Ttl = min(h.Ttl, soa.Minttl) // the SOA is only used in negative answers
		}
		q := dns.Question{Name: h.Name, Qtype: h.Rrtype, Qclass: h.Class}
		records[q] = append(records[q], rr)
	}
	return parser.Err()
}

// ServeDNS replies with the requested RRset, or with NXDOMAIN if there is none.
func (records recordMap) ServeDNS(w dns.ResponseWriter, query *dns.Msg) {
	q := query.Question[0] // The server has rejected messages without exactly one question.
	q.Name = strings.ToLower(q.Name)
	reply := new(dns.Msg).SetReply(query)
	reply.Authoritative = true
	reply.Compress = true
	reply.Answer = records[q]
	if reply.Answer == nil {
		reply.Rcode = dns.RcodeNameError
		q.Qtype = dns.TypeSOA
		for ; reply.Ns == nil && q.Name != ""; _, q.Name, _ = strings.Cut(q.Name, ".") {
			reply.Ns = records[q]
		}
	}
	if query.IsEdns0() != nil {
		reply.SetEdns0(1232, false)
	}
	if err := w.WriteMsg(reply); err != nil {
		log.Print(err)
	}
}
