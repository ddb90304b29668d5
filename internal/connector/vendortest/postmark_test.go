package vendortest

import (
	"fmt"
	"testing"
	"time"
)

var postmarkHeader = map[string]string{
	"X-Postmark-Account-Token": "secret", "Accept": "application/json", "Content-Type": "application/json",
}

func callPostmark(t *testing.T, p *Postmark, method, path, body string) (int, map[string]any) {
	t.Helper()
	var header []string
	for name, value := range postmarkHeader {
		header = append(header, name, value)
	}
	return callVendor(t, p, method, path, body, header...)
}

func TestPostmarkRejectsInvalidRequests(t *testing.T) {
	p := NewPostmark("secret", fakeDNS{}.lookup, fakeDNS{}.lookup)
	p.AddDomain("shop.test", "")
	for _, tt := range []struct {
		method, path, body string
		status, code       int
	}{
		{"GET", "/domains", "", 422, 500},
		{"GET", "/domains?count=500", "", 422, 500},
		{"GET", "/domains?count=501&offset=0", "", 422, 500},
		{"GET", "/domains?count=500&offset=0", "", 200, 0},
		{"POST", "/domains", `{`, 422, 402},
		{"POST", "/domains", `{}`, 422, 514},
		{"POST", "/domains", `{"name":"new.test"}`, 422, 403},
		{"POST", "/domains", `{"Name":"new.test","Region":"eu"}`, 422, 403},
		{"POST", "/domains", `{"Name":"new"}`, 422, 516},
		{"POST", "/domains", `{"Name":"Shop.test"}`, 422, 512},
		{"POST", "/domains", `{"Name":"new.test","ReturnPathDomain":"pm.shop.test"}`, 422, 522},
		{"POST", "/domains", `{"Name":"new.test","ReturnPathDomain":"pm.new.test"}`, 200, 0},
		{"PUT", "/domains/36735", `{}`, 422, 511},
		{"PUT", "/domains/36735", `{"ReturnPathDomain":"pm.shop.test"}`, 200, 0},
		{"GET", "/domains/1", "", 422, 510},
		{"GET", "/domains/shop.test", "", 422, 510},
		{"POST", "/domains/36735/verifyDkim", "", 404, 0},
		{"POST", "/domains/36735/rotatedkim", "", 422, 505},
		{"GET", "/servers", "", 404, 0},
		{"DELETE", "/domains/36735", "", 200, 0},
		{"DELETE", "/domains/36735", "", 422, 510},
	} {
		status, got := callPostmark(t, p, tt.method, tt.path, tt.body)
		code, _ := got["ErrorCode"].(float64)
		if status != tt.status || int(code) != tt.code {
			t.Errorf("%s %s %s = %d, %v; want status %d and ErrorCode %d", tt.method, tt.path, tt.body, status, got, tt.status, tt.code)
		}
	}
	if status, got := callVendor(t, p, "GET", "/domains?count=1&offset=0", "", "Accept", "application/json"); status != 401 || got["ErrorCode"] != 10.0 {
		t.Errorf("reply without a token = %d, %v; want status 401 and ErrorCode 10", status, got)
	}
	if status, _ := callVendor(t, p, "GET", "/domains?count=1&offset=0", "", "X-Postmark-Account-Token", "secret"); status != 415 {
		t.Errorf("status without an Accept header = %d, want 415", status)
	}
}

func TestPostmarkActivatesKeyOnceRecordFound(t *testing.T) {
	clk := newFakeClock()
	txt := fakeDNS{}
	cname := fakeDNS{}
	p := NewPostmark("secret", txt.lookup, cname.lookup)
	p.Now = clk.now
	_, d := callPostmark(t, p, "POST", "/domains/", `{"Name":"shop.test","ReturnPathDomain":"pm-bounces.shop.test"}`)
	path := fmt.Sprintf("/domains/%v", d["ID"])
	expect := func(stage string, want map[string]any) {
		t.Helper()
		for name, value := range want {
			if d[name] != value {
				t.Fatalf("%s: %s is %v, want %v", stage, name, d[name], value)
			}
		}
	}
	publish := func() { txt[d["DKIMPendingHost"].(string)] = []string{d["DKIMPendingTextValue"].(string)} }
	verify := func() {
		clk.advance(time.Minute)
		_, d = callPostmark(t, p, "PUT", path+"/verifyDkim", "")
	}

	first := "20261223090000pm._domainkey.shop.test"
	expect("new", map[string]any{"DKIMHost": "", "DKIMPendingHost": first, "DKIMVerified": false, "DKIMUpdateStatus": "Pending",
		"ReturnPathDomainCNAMEValue": "pm.mtasv.net", "ReturnPathDomainVerified": false})
	verify()
	if _, err := p.Send("shop.test", []byte(testMessage)); err == nil || d["DKIMVerified"] != false {
		t.Fatal("the domain is verified or can send without a record, want neither")
	}
	publish()
	verify()
	expect("found", map[string]any{"DKIMHost": first, "DKIMPendingHost": "", "DKIMVerified": true, "DKIMUpdateStatus": "Verified"})
	if s := sendAndVerify(t, p, "shop.test", txt.lookup); s != "20261223090000pm" {
		t.Errorf("selector = %s, want 20261223090000pm", s)
	}
	if _, err := p.Send("news.shop.test", []byte(testMessage)); err == nil {
		t.Error("Send for a subdomain succeeded, want an error")
	}

	_, d = callPostmark(t, p, "POST", path+"/rotatedkim", "")
	second := d["DKIMPendingHost"]
	expect("rotated", map[string]any{"DKIMHost": first, "DKIMUpdateStatus": "Pending", "DKIMVerified": true, "ReturnPathDomain": nil})
	if s := sendAndVerify(t, p, "shop.test", txt.lookup); s != "20261223090000pm" {
		t.Errorf("selector before the new record was found = %s, want 20261223090000pm", s)
	}
	publish()
	verify()
	expect("new key found", map[string]any{"DKIMHost": second, "DKIMRevokedHost": first, "SafeToRemoveRevokedKeyFromDNS": false})
	if s := sendAndVerify(t, p, "shop.test", txt.lookup); s+"._domainkey.shop.test" != second {
		t.Errorf("selector after the rotation = %s, want that of the new key", s)
	}
	clk.advance(p.RevokedKeyRetention)
	delete(txt, second.(string))
	_, d = callPostmark(t, p, "GET", path, "")
	expect("a week later", map[string]any{"DKIMRevokedHost": first, "SafeToRemoveRevokedKeyFromDNS": true, "DKIMVerified": true})

	cname["pm-bounces.shop.test"] = []string{"bounces.platform.test."}
	_, d = callPostmark(t, p, "PUT", path+"/verifyReturnPath", "")
	expect("wrong return path", map[string]any{"ReturnPathDomainVerified": false})
	cname["pm-bounces.shop.test"] = []string{"PM.mtasv.net."}
	_, d = callPostmark(t, p, "PUT", path+"/verifyreturnpath", "")
	expect("return path", map[string]any{"ReturnPathDomainVerified": true})
}

func TestPostmarkBackgroundVerificationAndRotation(t *testing.T) {
	txt := fakeDNS{}
	p := NewPostmark("secret", txt.lookup, fakeDNS{}.lookup)
	p.AddDomain("shop.test", "mail.shop.test")
	publishAndSign := func() string {
		_, d := callPostmark(t, p, "GET", "/domains/36735", "")
		if d["ReturnPathDomain"] != "mail.shop.test" {
			t.Errorf("ReturnPathDomain = %v, want mail.shop.test", d["ReturnPathDomain"])
		}
		txt[d["DKIMPendingHost"].(string)] = []string{d["DKIMPendingTextValue"].(string)}
		p.VerifyAll()
		return sendAndVerify(t, p, "shop.test", txt.lookup)
	}
	first := publishAndSign()
	p.RotateKey("shop.test")
	if second := publishAndSign(); second <= first {
		t.Errorf("selector before the rotation = %s and after = %s, want a later one", first, second)
	}
}

func TestPostmarkPaginatesDomains(t *testing.T) {
	p := NewPostmark("secret", fakeDNS{}.lookup, fakeDNS{}.lookup)
	for i := range 1001 {
		p.AddDomain(fmt.Sprintf("shop%04d.test", i), "")
	}
	for _, tt := range []struct{ offset, want int }{{0, 500}, {500, 500}, {1000, 1}, {1500, 0}} {
		_, got := callPostmark(t, p, "GET", fmt.Sprintf("/domains?count=500&offset=%d", tt.offset), "")
		if n := len(got["Domains"].([]any)); n != tt.want || got["TotalCount"] != 1001.0 {
			t.Errorf("offset %d: got %d domains with TotalCount %v, want %d of 1001", tt.offset, n, got["TotalCount"], tt.want)
		}
	}
}
