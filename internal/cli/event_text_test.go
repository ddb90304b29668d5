package cli

import (
	"encoding/json"
	"testing"

	"authd/api"
)

func TestDescribeEvent(t *testing.T) {
	for want, e := range map[string]api.Event{
		"send.acme.example: added in cname mode, pool default": {Type: "domain.added", Domain: "send.acme.example", Data: json.RawMessage(`{"mode":"cname","pool":"default"}`)},
		"name server ns1 added at 192.0.2.1 2001:db8::1":       {Type: "nameserver.added", Data: json.RawMessage(`{"name":"ns1","addresses":["192.0.2.1","2001:db8::1"]}`)},
		"extra records updated: a.p.test A (values: 2) b.p.test A deleted": {Type: "domain.records_updated",
			Data: json.RawMessage(`{"zone":"p.test","records":[{"name":"a.p.test","type":"A","ttl":300,"values":2},{"name":"b.p.test","type":"A"}]}`)},
		"node node-4 marked down":                   {Type: "node.marked_down", Data: json.RawMessage(`{"id":"node-4"}`)},
		"a.example: transferred to tenant acme":     {Type: "domain.transferred_in", Domain: "a.example", Tenant: "acme", Data: json.RawMessage(`{}`)},
		"a.example: key k1 revoked, leaked":         {Type: "key.revoked", Domain: "a.example", Data: json.RawMessage(`{"selector":"k1","leaked":true}`)},
		`send.acme.example: domain.sold {"to":"x"}`: {Type: "domain.sold", Domain: "send.acme.example", Data: json.RawMessage(`{"to":"x"}`)},
		"domain.added no JSON":                      {Type: "domain.added", Data: json.RawMessage(`no JSON`)},
	} {
		if got := describeEvent(e); got != want {
			t.Errorf("describeEvent(%s) = %q, want %q", e.Type, got, want)
		}
	}
}
