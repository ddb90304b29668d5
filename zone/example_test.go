package zone_test

import (
	"fmt"
	"log"
	"net/netip"

	"github.com/miekg/dns"

	"authd/zone"
	"authd/zone/dnsdata"
)

// This example renders the plan of a delegated domain, adds it to an index, and answers queries.
func Example() {
	name := func(text string) dnsdata.Name {
		n, err := dnsdata.ParseName(text)
		if err != nil {
			log.Fatal(err)
		}
		return n
	}
	answers, err := zone.Render(zone.Plan{
		Mode:    zone.ModeDelegated,
		Zone:    name("send.customer.example"),
		Proven:  true,
		Servers: []zone.ServerName{{Name: name("id.ns1.platform.example"), Platform: 1, Server: "ns1"}},
		Keys: []zone.KeyRecord{
			{Owner: name("s1._domainkey.send.customer.example"), TTL: 3600, Payload: "v=DKIM1; p=MIIB"},
		},
	})
	if err != nil {
		log.Fatal(err)
	}
	platform, err := zone.RenderPlatform(zone.PlatformPlan{
		Number:  1,
		Apex:    name("platform.example"),
		Contact: name("hostmaster.platform.example"),
		NS:      []dnsdata.Name{name("ns1.platform.example")},
		Servers: []zone.NameServer{{Label: "ns1", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.53")}}},
	})
	if err != nil {
		log.Fatal(err)
	}

	index := zone.NewIndex()
	editor := index.Edit()
	editor.SetPlatform(1, platform)
	editor.Put("", answers) // there are no old answers to replace
	editor.Commit()

	responder := zone.NewResponder(index, "")
	for _, qname := range []string{"s1._domainkey.send.customer.example.",
		"s2._domainkey.send.customer.example.", "other.example."} {
		query, err := new(dns.Msg).SetQuestion(qname, dns.TypeTXT).Pack()
		if err != nil {
			log.Fatal(err)
		}
		var reply dns.Msg
		if err := reply.Unpack(responder.Reply(nil, query, false)); err != nil {
			log.Fatal(err)
		}
		fmt.Println(qname, dns.RcodeToString[reply.Rcode])
		for _, rr := range reply.Answer {
			fmt.Println(rr.(*dns.TXT).Txt)
		}
	}
	// Output:
	// s1._domainkey.send.customer.example. NOERROR
	// [v=DKIM1; p=MIIB]
	// s2._domainkey.send.customer.example. NXDOMAIN
	// other.example. REFUSED
}

func ExampleParseHostInput() {
	for _, text := range []string{"Customer.Example", "https://www.customer.example/shop", "info@bücher.example"} {
		name, err := dnsdata.ParseHostInput(text)
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(name)
	}
	// Output:
	// customer.example.
	// www.customer.example.
	// xn--bcher-kva.example.
}

func ExampleParseRRset() {
	owner, err := dnsdata.ParseName("customer.example")
	if err != nil {
		log.Fatal(err)
	}
	set, err := dnsdata.ParseRRset(owner, dnsdata.TypeMX, 3600, []string{"10 Mail.Customer.Example"})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(set.Owner, set.TTL, set.Type, set.Values())
	// Output: customer.example. 3600 MX [10 mail.customer.example.]
}
