package i18n

import "testing"

func TestMessageExpandsPlaceholdersOnce(t *testing.T) {
	m := NewMessage("ns-wrong-value", "wrong", "{value}", "value", "ns1.example") // a customer's value must not be expanded
	if want := "The value {value} is not complete, or from an earlier setup. Change it to ns1.example"; m.Text != want {
		t.Errorf("Text = %q, want %q", m.Text, want)
	}
	problem, remedy := English().FormatProblemAndRemedy(m)
	if problem != "The value {value} is not complete, or from an earlier setup." || remedy != "Change it to ns1.example" {
		t.Errorf("FormatProblemAndRemedy() = %q, %q, want the text split before its last sentence", problem, remedy)
	}
}

func TestUnknownCodeFallsBackToText(t *testing.T) {
	if got := English().Format(Message{Code: "of-tomorrow", Text: "Wait a day."}); got != "Wait a day." {
		t.Errorf("Format() = %q, want the message's Text", got)
	}
}

func TestFormatCount(t *testing.T) {
	for n, want := range map[int]string{0: "0 domains", 1: "1 domain", 999: "999 domains", 1000: "1,000 domains", 1_200_000: "1,200,000 domains", -100: "-100 domains", -18204: "-18,204 domains"} {
		if got := FormatCount(n, "domain"); got != want {
			t.Errorf("FormatCount(%d) = %q, want %q", n, got, want)
		}
	}
}
