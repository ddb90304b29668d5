//go:build linux

package main

import (
	"slices"
	"testing"

	"github.com/miekg/dns"
)

func TestSearchFindsHighestRate(t *testing.T) {
	// Each model returns the result of a trial. Its highest rate without loss is limit.
	models := map[string]func(rate, limit float64) trial{
		"server saturates": func(rate, limit float64) trial { return answering(min(rate, limit), rate) },
		"server collapses under overload": func(rate, limit float64) trial {
			if rate > 2*limit {
				return answering(limit/2, rate)
			}
			return answering(min(rate, limit), rate)
		},
		"server loses a little before it saturates": func(rate, limit float64) trial {
			if rate > limit {
				return answering(0.998*min(rate, 1.2*limit), rate)
			}
			return answering(rate, rate)
		},
		"generator saturates": func(rate, limit float64) trial { return trial{rate: min(rate, limit)} },
	}
	for name, model := range models {
		for _, limit := range []float64{30_000, 250_000, 900_000} {
			// A pause of the machine spoils one trial, or none if its number is 0.
			for spoiled := range minTrials + 1 {
				numTrials := 0
				best := searchInTurns([]server{{name: name}}, func(_ server, rate float64) trial {
					numTrials++
					result := model(rate, limit)
					if numTrials == spoiled {
						return answering(0.9*result.rate, rate)
					}
					return result
				})[0]
				tolerance := 0.05
				if spoiled > 0 {
					tolerance = 0.1
				}
				if best.rate > limit || best.rate < (1-tolerance)*limit {
					t.Errorf("%s, trial %d spoiled: found %.0f, want %.0f or up to %.0f%% less",
						name, spoiled, best.rate, limit, 100*tolerance)
				}
			}
		}
	}
}

// answering returns the trial in which a server answers a part of the queries.
func answering(answers, queries float64) trial {
	return trial{loss: 1 - answers/queries, rate: answers}
}

func TestIsAnswer(t *testing.T) {
	for _, tt := range []struct {
		name   string
		change func(*dns.Msg)
		want   []int // the RCODEs for which the reply counts
	}{
		{"answer", func(*dns.Msg) {}, []int{dns.RcodeSuccess}},
		{"NXDOMAIN", func(m *dns.Msg) { m.Rcode, m.Answer = dns.RcodeNameError, nil }, []int{dns.RcodeNameError}},
		{"no data", func(m *dns.Msg) { m.Answer = nil }, nil},
		{"SERVFAIL", func(m *dns.Msg) { m.Rcode, m.Answer = dns.RcodeServerFailure, nil }, nil},
		{"truncated", func(m *dns.Msg) { m.Truncated = true }, nil},
		{"not authoritative", func(m *dns.Msg) { m.Authoritative = false }, nil},
		{"not a response", func(m *dns.Msg) { m.Response = false }, nil},
	} {
		m := new(dns.Msg).SetReply(newQuery("a.test TXT"))
		m.Authoritative = true
		m.Answer = []dns.RR{must(dns.NewRR("a.test. TXT text"))}
		tt.change(m)
		for _, rcode := range []int{dns.RcodeSuccess, dns.RcodeNameError} {
			if got, want := isAnswer(must(m.Pack()), rcode), slices.Contains(tt.want, rcode); got != want {
				t.Errorf("isAnswer(%s, %s) = %v, want %v", tt.name, dns.RcodeToString[rcode], got, want)
			}
		}
	}
}
