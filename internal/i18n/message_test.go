package i18n

import "testing"

func TestMessageExpandsPlaceholdersOnce(t *testing.T) {
	m := NewMessage("ns-wrong-value", "wrong", "{value}", "value", "ns1.example") // a customer's value must not be expanded
	if want := "The value {value} is not right. Change it to ns1.example"; m.Text != want {
		t.Errorf("Text = %q, want %q", m.Text, want)
	}
	problem, remedy := English().FormatProblemAndRemedy(m)
	if problem != "The value {value} is not right." ||
		remedy != "Change it to ns1.example" {
		t.Errorf("FormatProblemAndRemedy() = %q, %q, want the text split before its last sentence", problem, remedy)
	}
}

func TestUnknownCodeFallsBackToText(t *testing.T) {
	if got := English().Format(Message{Code: "of-tomorrow", Text: "Wait a day."}); got != "Wait a day." {
		t.Errorf("Format() = %q, want the message's Text", got)
	}
}
