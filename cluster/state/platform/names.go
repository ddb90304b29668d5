package platform

import (
	"slices"
	"strings"

	"authd/zone"
)

// The labels below a platform zone's apex under which names are generated.
const (
	LabelDKIM     = "dkim"
	LabelBounce   = "bounce"
	LabelTracking = "click"
	LabelDMARC    = "dmarc"
	labelSPF      = "spf"
)

// IsServerLabel says whether a label is ns1, ns2, … ns99.
func IsServerLabel(label string) bool {
	digits, ok := strings.CutPrefix(label, "ns")
	if !ok || len(digits) == 0 || len(digits) > 2 || digits[0] == '0' {
		return false
	}
	return strings.Trim(digits, "0123456789") == ""
}

// reserved says whether a name in a platform zone is one that authd answers
// itself or may generate: the apex's own labels nsN, dkim, bounce, click, dmarc
// and spf with all below them, and report authorisation.
func isReservedName(n, apex zone.Name) bool {
	top := n
	for top != apex {
		if top.FirstLabel() == "_report" && top.Parent().FirstLabel() == "_dmarc" {
			return true
		}
		if top.Parent() == apex {
			break
		}
		top = top.Parent()
	}
	switch label := top.FirstLabel(); label {
	case LabelDKIM, LabelBounce, LabelTracking, LabelDMARC, labelSPF:
		return true
	default:
		return IsServerLabel(label)
	}
}

// Bindable says whether a name in a platform zone may be an existing target of a customer. Many
// platforms have such names below dkim or bounce. They can be kept, because all names that authd
// gives there have an ID.
func IsBindable(n, apex zone.Name) bool {
	if !isReservedName(n, apex) {
		return true
	}
	for ; n.NumLabels() >= apex.NumLabels()+2 && n.FirstLabel() != "_report"; n = n.Parent() {
		if n.NumLabels() == apex.NumLabels()+2 {
			return slices.Contains([]string{LabelDKIM, LabelBounce, LabelTracking, LabelDMARC}, n.Parent().FirstLabel())
		}
	}
	return false
}
