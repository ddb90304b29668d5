package cluster

import (
	"crypto/sha256"
	"encoding/base32"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/testenv"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// TestDomainRecoveryAfterTotalLoss deletes all nodes without a backup. Only the application's list
// of domains and IDs, and the customers' DNS remain. All domains must be verified again and get new
// keys, without any DNS change. Impostors on the list who copied a customer's records must get
// nothing.
func TestDomainRecoveryAfterTotalLoss(t *testing.T) {
	count := testenv.Size(30, 200)
	impostors := testenv.Size(4, 20)
	fakeKeys := testenv.IsLong() // they are cheap, but cannot sign
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	if !fakeKeys {
		l.Setenv("AUTHD_LAB_SIGNING", "1")
	}
	l.Setenv("AUTHD_LAB_CLOCK", l.WriteFile("clock", "0"))
	w := testbed.StartInternet(testbed.StartCluster(l, testbed.Build(l, "lab")))
	verificationOn := map[string]any{"verification_disabled": false}
	w.Request(1, "PATCH", "/v1/settings", verificationOn, nil)
	var list strings.Builder
	list.WriteString("tenant,domain,mode\n")
	for i := range count {
		fmt.Fprintf(&list, "t%d,%s\n", i%10, domainAndModeCSV(i))
	}
	w.CLI("domain", "import", l.WriteFile("customers.csv", list.String()))
	list.Reset()
	list.WriteString("tenant,domain,mode,id\n")
	zones := map[string]string{}
	lost := map[string]api.Domain{}
	for i := range count {
		name, _, _ := strings.Cut(domainAndModeCSV(i), ",")
		d := w.GetDomain(1, name)
		zones[fmt.Sprintf("customer%d.test.", i)] = testbed.CustomerRecords(d)
		lost[name] = d
		fmt.Fprintf(&list, "t%d,%s,%s\n", i%10, domainAndModeCSV(i), d.ID)
	}
	var strangers []string
	for i := range impostors {
		apex := fmt.Sprintf("stranger%d.test.", i)
		zones[apex] = strings.ReplaceAll(zones[fmt.Sprintf("customer%d.test.", i)],
			fmt.Sprintf("customer%d.test.", i), apex)
		// Give the copied CNAMEs the names that authd looks for, so that only the ID is wrong.
		copied := cnameSuffix(fmt.Sprintf("customer%d.test", i), fmt.Sprintf("t%d", i%10))
		zones[apex] = strings.ReplaceAll(zones[apex], copied,
			cnameSuffix(strings.TrimSuffix(apex, "."), fmt.Sprintf("evil%d", i)))
		fields := strings.ReplaceAll(domainAndModeCSV(i), "customer", "stranger")
		name, _, _ := strings.Cut(fields, ",")
		strangers = append(strangers, name)
		fmt.Fprintf(&list, "evil%d,%s\n", i, fields)
	}
	startManyCustomerZones(w, zones)
	testbed.StartResolver(w.Lab)

	w.KillAll(1, 2, 3)
	if err := os.RemoveAll(w.DataDir); err != nil {
		t.Fatal(err)
	}
	w.Cluster = testbed.StartCluster(l, w.Binary)
	w.RestartWithResolver()
	w.Request(1, "PATCH", "/v1/settings", verificationOn, nil)
	w.Request(1, "PATCH", "/v1/pools/default",
		map[string]any{"spf": []string{"ip4:198.51.100.0"}, "spf_all": "~all"}, nil)
	w.Configure()

	twice := list.String() + "evil,customer1.test,cname," + lost["customer1.test"].ID + "\n"
	out, err := w.TryCLI(1, "domain", "import", l.WriteFile("twice.csv", twice))
	if err == nil || !strings.Contains(out, "is already in use") {
		t.Fatalf("domain import of one ID for two tenants = %v, want an error about the ID\n%s", err, out)
	}
	if len(w.ListDomains(1)) > 0 {
		t.Fatal("the failed import added domains")
	}
	start := time.Now()
	w.CLI("domain", "import", l.WriteFile("list.csv", list.String()))
	l.Logf("%d domains were recovered after %s", count, time.Since(start))
	for _, name := range strangers {
		var d api.Domain
		w.Request(1, "POST", "/v1/domains/"+name+"/verify", nil, &d)
		if d.State != api.DomainPending || len(d.Keys) > 0 {
			t.Errorf("the impostor %s is %s with the keys %v, want it pending without any", name, d.State, d.Keys)
		}
		w.CLI("domain", "purge", d.ID, "--reason", "impostor")
	}
	w.WaitForAllStandbys(count)
	w.SkipTime(standbyReadyDelay) // receivers may have cached the lost keys
	waitAllDomainsRecovered(w, lost)
	l.Logf("all were verified, and had a new key, after %s", time.Since(start))
	if fakeKeys {
		return
	}
	w.WaitForReplication(1, 2, 3)
	for _, domain := range []string{"send.customer0.test", "customer1.test"} {
		message, _ := w.SignMessage(2, domain)
		if err := testbed.VerifyOnlySignature(l, domain, message); err != nil {
			t.Error(err)
		}
	}
}

// domainAndModeCSV returns the CSV fields "domain,mode" for customer i. Even customers are
// delegated, and odd ones use CNAME mode.
func domainAndModeCSV(i int) string {
	if i%2 == 0 {
		return fmt.Sprintf("send.customer%d.test,delegated", i)
	}
	return fmt.Sprintf("customer%d.test,cname", i)
}

// startManyCustomerZones serves a zone for each apex in records. It puts a hundred zones on each IP
// address, because authd limits its query rate per address.
func startManyCustomerZones(w *testbed.Internet, records map[string]string) {
	w.Helper()
	const firstHost, zonesPerHost = 101, 100
	tldZone := testbed.SOA + "@ NS a.nic\na.nic A 192.0.2.11\na.nic AAAA 2001:db8::11\n" +
		testbed.NSRecords("p-dns", []string{"ns1.p-dns", "ns2.p-dns"}) +
		testbed.AddressRecords("ns1.p-dns", 31) + testbed.AddressRecords("ns2.p-dns", 32)
	zones, n := map[string]string{}, 0
	for apex, added := range records {
		host := fmt.Sprintf("192.0.2.%d", firstHost+n/zonesPerHost)
		if n%zonesPerHost == 0 {
			testbed.StartRelay(w.Lab, "127.0.0.21:5353", host)
		}
		n++
		zones[apex] = testbed.SOA + "@ NS ns1\nns1 A " + host + "\n" + added
		tldZone += apex + " NS ns1." + apex + "\nns1." + apex + " A " + host + "\n"
	}
	testbed.StartNameServer(w.Lab, "customers", "127.0.0.21:5353", zones)
	testbed.StartNameServer(w.Lab, "tld-many", "127.0.0.13:5353", map[string]string{"test.": tldZone})
	w.TLDs[0].Forward("127.0.0.13:5353")
}

// waitAllDomainsRecovered waits until every domain in lost is verified and has an active key. It
// fails the test if the records that a customer needs have changed.
func waitAllDomainsRecovered(w *testbed.Internet, lost map[string]api.Domain) {
	w.Helper()
	w.Eventually(bulkRotationSettleTimeout, "all domains verified", func() error {
		verified := 0
		for _, d := range w.ListDomains(1) {
			old := lost[d.Name]
			if got, want := testbed.CustomerRecords(d), testbed.CustomerRecords(old); got != want {
				w.Fatalf("records of %s:\n%s\nwant:\n%s", d.Name, got, want)
			}
			for _, k := range d.Keys {
				if d.State == api.DomainVerified && k.Stage == api.KeyActive {
					verified++
				}
			}
		}
		if verified < len(lost) {
			return fmt.Errorf("%d domains are verified with an active key, want %d", verified, len(lost))
		}
		return nil
	})
}

// cnameSuffix returns the suffix that authd gives the names of a tenant's CNAME records.
func cnameSuffix(domain, tenant string) string {
	sum := sha256.Sum256([]byte(domain + " " + tenant))
	return "-" + strings.ToLower(base32.StdEncoding.EncodeToString(sum[:])[:4])
}
