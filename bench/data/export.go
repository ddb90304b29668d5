//go:build lab

package main

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"authd/zone"
	"authd/zone/dnsdata"
)

// exportZones writes every zone that authd serves as a zone file (RFC 1035, section 5). Domains'
// records below the platform zone go into that zone's file.
func (g *generator) exportZones() error {
	if err := os.MkdirAll(filepath.Join(g.outputDir, "zones", "d"), 0o755); err != nil {
		return err
	}
	f, err := os.Create(g.zoneFilePath(platformApex))
	if err != nil {
		return err
	}
	defer f.Close()
	out := bufio.NewWriterSize(f, 1<<20)
	if err := g.exportPlatformZone(out); err != nil {
		return err
	}
	for d := range g.st.Domains([16]byte{}) {
		sets := g.st.ServedRRsets(d)
		if len(sets) == 0 {
			return fmt.Errorf("%s: no records to serve", d.Name)
		}
		if err := g.exportDomain(d.Name, sets, out, d.Mode == zone.ModeDelegated); err != nil {
			return err
		}
	}
	return errors.Join(out.Flush(), f.Close())
}

// exportPlatformZone writes the platform zone's own records. They must match [zone.RenderPlatform],
// which bench/compare verifies.
func (g *generator) exportPlatformZone(out *bufio.Writer) error {
	p, ok := g.st.PlatformConfig().ZoneByApex(mustParseName(platformApex))
	if !ok {
		return errors.New("no platform zone")
	}
	fmt.Fprintf(out, "%[1]s. %[2]d IN SOA ns1.%[1]s. %[3]s %[4]d 7200 1800 1209600 %[5]d\n",
		platformApex, zone.TTLSOA, p.SOAContact, p.Serial, zone.TTLNegative)
	for s := range g.st.PlatformConfig().NameServers() {
		fmt.Fprintf(out, "%[1]s. %[2]d IN NS %[3]s.%[1]s.\n", platformApex, zone.TTLNS, s.Label)
		for _, a := range s.Addresses {
			t := "A"
			if a.Is6() {
				t = "AAAA"
			}
			fmt.Fprintf(out, "%s.%s. %d IN %s %s\n", s.Label, platformApex, zone.TTLNameServer, t, a)
		}
	}
	for _, s := range p.Records {
		writeRRset(out, s)
	}
	return nil
}

// exportDomain writes a domain's RRsets. Those in its delegated zone go to a file of their own, and
// all others go to platform.
func (g *generator) exportDomain(
	apex dnsdata.Name, sets []dnsdata.RRset, platform *bufio.Writer, delegated bool,
) error {
	if !delegated {
		for _, s := range sets {
			writeRRset(platform, s)
		}
		return nil
	}
	f, err := os.Create(g.zoneFilePath(apex.Host()))
	if err != nil {
		return err
	}
	defer f.Close()
	zoneOut := bufio.NewWriterSize(f, 8<<10)
	// NSD requires the SOA record to come first.
	for _, wantSOA := range []bool{true, false} {
		for _, s := range sets {
			switch {
			case (s.Type == dnsdata.TypeSOA) != wantSOA:
			case s.Owner.In(apex):
				writeRRset(zoneOut, s)
			default:
				writeRRset(platform, s)
			}
		}
	}
	return errors.Join(zoneOut.Flush(), f.Close())
}

func writeRRset(out *bufio.Writer, s dnsdata.RRset) {
	for _, v := range s.Values() {
		fmt.Fprintf(out, "%s %d IN %s %s\n", s.Owner, s.TTL, s.Type, v)
	}
}

func (g *generator) zoneFilePath(z string) string {
	if z == platformApex {
		return filepath.Join(g.outputDir, "zones", platformApex+".zone")
	}
	return filepath.Join(g.outputDir, "zones", "d", z+".zone")
}
