package console

import (
	"testing"

	"authd/api"
	"authd/internal/webui/webuitest"
)

func TestWhatIsWrongIsSaidOnce(t *testing.T) {
	gone := func(host, kind string) api.Record {
		return api.Record{Name: host + ".initech.example", Host: host, Type: kind, Status: "missing", Fix: "add"}
	}
	silent := gone("links", "CNAME")
	silent.Status, silent.Fix, silent.AdviceData = "unknown", "", &api.AdviceData{Code: "servers-silent"}
	fails := &api.MailStatus{Problem: &api.Diagnosis{Message: "The API says why."}}
	for want, d := range map[string]api.Domain{
		"The API says why.": {State: "degraded", Records: []api.Record{gone("send", "NS")}, Mail: fails},
		"The record of links.initech.example is missing.": {State: "verified", Records: []api.Record{gone("links", "CNAME")}},
		"The customer’s name servers do not answer.":      {State: "pending", Records: []api.Record{silent, silent}},
		"": {State: "pending", Records: []api.Record{gone("send", "NS"), gone("send", "NS")}, Mail: fails},
	} {
		if got := troubleWith(&d, webuitest.Now()); got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
}
