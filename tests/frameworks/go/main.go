// Busy is a scheduler on mesos-go that fills every offer with tasks. It handles one event at a
// time and takes a moment for each offer, so a failover usually finds it with an unanswered one.
// It prints every subscription and task state, and repeats no launch.
package main

import (
	"context"
	"fmt"
	"os"
	"time"

	mesos "github.com/mesos/mesos-go/api/v1/lib"
	"github.com/mesos/mesos-go/api/v1/lib/extras/scheduler/callrules"
	"github.com/mesos/mesos-go/api/v1/lib/extras/scheduler/controller"
	"github.com/mesos/mesos-go/api/v1/lib/extras/scheduler/eventrules"
	"github.com/mesos/mesos-go/api/v1/lib/httpcli"
	"github.com/mesos/mesos-go/api/v1/lib/httpcli/httpsched"
	"github.com/mesos/mesos-go/api/v1/lib/resources"
	"github.com/mesos/mesos-go/api/v1/lib/scheduler"
	"github.com/mesos/mesos-go/api/v1/lib/scheduler/calls"
	"github.com/mesos/mesos-go/api/v1/lib/scheduler/events"
)

const timePerOffer = 100 * time.Millisecond

var taskResources = mesos.Resources{resources.NewCPUs(0.5).Resource, resources.NewMemory(32).Resource}

type busy struct {
	master      calls.Caller
	frameworkID string
	launched    int
}

func (b *busy) subscribed(_ context.Context, event *scheduler.Event) error {
	b.frameworkID = event.GetSubscribed().GetFrameworkID().GetValue()
	address := event.GetSubscribed().GetMasterInfo().GetAddress()
	fmt.Printf("subscribed %s:%d\n", address.GetIP(), address.GetPort())
	return nil
}

func (b *busy) offers(ctx context.Context, event *scheduler.Event) error {
	for _, offer := range event.GetOffers().GetOffers() {
		time.Sleep(timePerOffer)
		var tasks []mesos.TaskInfo
		free := mesos.Resources(offer.Resources).Clone().Unallocate()
		for resources.ContainsAll(free, taskResources) {
			tasks = append(tasks, b.nextTask(offer.AgentID))
			free = free.Minus(taskResources...)
		}
		launch := calls.OfferOperations{calls.OpLaunch(tasks...)}.WithOffers(offer.ID)
		accept := calls.Accept(launch).With(calls.RefuseSeconds(0))
		if err := calls.CallNoData(ctx, b.master, accept); err != nil {
			return err
		}
	}
	return nil
}

func (b *busy) nextTask(agent mesos.AgentID) mesos.TaskInfo {
	name, command := fmt.Sprint("short-", b.launched), os.Getenv("SHORT")
	if b.launched == 0 {
		name, command = "keeper", os.Getenv("KEEPER")
	}
	b.launched++
	fmt.Println("task", name, mesos.TASK_STAGING)
	return mesos.TaskInfo{
		Name:      name,
		TaskID:    mesos.TaskID{Value: name},
		AgentID:   agent,
		Command:   &mesos.CommandInfo{Value: &command},
		Resources: taskResources,
	}
}

func update(_ context.Context, event *scheduler.Event) error {
	status := event.GetUpdate().GetStatus()
	fmt.Println("task", status.TaskID.Value, status.GetState(), status.GetMessage())
	return nil
}

func main() {
	principal, checkpoint := os.Getenv("PRINCIPAL"), true
	client := httpcli.New(httpcli.Endpoint("http://" + os.Args[1] + "/api/v1/scheduler"))
	b := &busy{}
	frameworkID := func() string { return b.frameworkID }
	b.master = callrules.New(callrules.WithFrameworkID(frameworkID)).Caller(httpsched.NewCaller(client))
	handlers := eventrules.New(controller.LiftErrors().DropOnError()).Handle(events.Handlers{
		scheduler.Event_SUBSCRIBED: events.HandlerFunc(b.subscribed),
		scheduler.Event_OFFERS:     events.HandlerFunc(b.offers),
		scheduler.Event_UPDATE:     controller.AckStatusUpdates(b.master).AndThen().HandleF(update),
	})
	info := &mesos.FrameworkInfo{Name: "mesos-go", User: "nobody", Principal: &principal, Checkpoint: &checkpoint}
	err := controller.Run(context.Background(), info, b.master,
		controller.WithEventHandler(handlers),
		controller.WithFrameworkID(frameworkID),
		controller.WithSubscriptionTerminated(func(err error) {
			fmt.Println("error the subscription has ended:", err)
			os.Exit(1)
		}),
	)
	fmt.Println("error", err)
	os.Exit(1)
}
