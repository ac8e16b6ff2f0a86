// Command checker has Porcupine judge a history that ../clients.ts has recorded.
//
//	checker <folder>
//
// It reads history.json in the folder, and prints the subjects by verdict as JSON. For the first
// subjects that are not linearizable, it writes Porcupine's visualization to <subject>.html.
package main

import (
	"encoding/json"
	"log"
	"math"
	"os"
	"path/filepath"
	"time"

	"github.com/anishathalye/porcupine"
)

const (
	// The time for one subject, after which its verdict is Unknown.
	timeout = time.Minute
	// A faulty build spoils hundreds of subjects in the same way.
	visualizationsMax = 5
)

// operation is a request with its response. See Operation in ../clients.ts.
type operation struct {
	Subject  string `json:"subject"`
	Client   int    `json:"client"`
	Kind     string `json:"kind"`
	StartUs  int64  `json:"startUs"`
	EndUs    int64  `json:"endUs"`
	Request  fields `json:"request"`
	Outcome  string `json:"outcome"`
	Response fields `json:"response"`
}

type fields struct {
	ID       string `json:"id,omitempty"`
	State    string `json:"state,omitempty"`
	Attempts int    `json:"attempts,omitempty"`
	Holder   string `json:"holder,omitempty"`
	Token    int64  `json:"token,omitempty"`
	Value    string `json:"value,omitempty"`
	LeaseUs  int64  `json:"leaseUs,omitempty"`
}

// check judges the operations of one subject.
func check(history []operation) (porcupine.CheckResult, func(path string) error) {
	model := modelOf(task{}, task.step)
	if kind := history[0].Kind; kind == "campaign" || kind == "resign" || kind == "observe" {
		model = modelOf(election{}, election.step)
	}
	var operations []porcupine.Operation
	for _, op := range history {
		// A request without a definite response may take effect at any later time. If it never
		// does, it is ordered after all others.
		if op.Outcome == "unknown" {
			op.EndUs = math.MaxInt64
		}
		operations = append(operations, porcupine.Operation{
			ClientId: op.Client, Input: op, Call: op.StartUs, Return: op.EndUs,
		})
	}
	result, info := porcupine.CheckOperationsVerbose(model, operations, timeout)
	return result, func(path string) error { return porcupine.VisualizePath(model, info, path) }
}

func main() {
	folder := os.Args[1]
	text, err := os.ReadFile(filepath.Join(folder, "history.json"))
	must(err)
	var history []operation
	must(json.Unmarshal(text, &history))

	var subjects []string
	bySubject := map[string][]operation{}
	for _, op := range history {
		if bySubject[op.Subject] == nil {
			subjects = append(subjects, op.Subject)
		}
		bySubject[op.Subject] = append(bySubject[op.Subject], op)
	}

	verdicts := map[porcupine.CheckResult][]string{
		porcupine.Ok: {}, porcupine.Illegal: {}, porcupine.Unknown: {},
	}
	for _, subject := range subjects {
		result, visualize := check(bySubject[subject])
		verdicts[result] = append(verdicts[result], subject)
		if result == porcupine.Illegal && len(verdicts[result]) <= visualizationsMax {
			must(visualize(filepath.Join(folder, subject+".html")))
		}
	}
	must(json.NewEncoder(os.Stdout).Encode(verdicts))
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
