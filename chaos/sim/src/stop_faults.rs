//! Ends all faults: partitions are healed, processes are restarted, and operators undo their
//! changes.

use crate::event::Event;
use crate::node::Node;
use crate::world::World;

impl World {
    pub fn stop_faults(&mut self) {
        if self.violation.is_some() {
            return;
        }
        self.note(|| "--- quiet ---".to_owned());
        self.enlarge_agents();
        self.make_room_in_stores();
        self.quiet = true;
        self.network.loss_percent = 0;
        self.heal_all();
        for node in self.nodes() {
            self.disk_fits(node);
            let Some(process) = self.process(node) else {
                continue;
            };
            let (alive, life, pauses) = (process.alive, process.life, process.pauses);
            self.resume(node, pauses);
            if !alive {
                self.after(1, Event::Restart { node, life });
            }
        }
        for framework in &mut self.frameworks {
            framework.away_until = 0;
        }
        self.members_changed();
        // First wait for a leader, and for the messages in flight to arrive.
        let after = self.case.pace.election() * 8 + 2_000;
        let number = usize::MAX;
        self.after(after, Event::Operate { number, attempt: 0 });
    }

    /// Forms the cluster: its first leader commits the first entry.
    pub fn found_cluster(&mut self) {
        let voters = 0..self.members.len();
        self.quorum.voters = voters.collect();
        let command = caprock_proto::caprock::registry::entry::Command::CreateCluster(
            caprock_proto::caprock::registry::CreateCluster {
                cluster_id: "cluster".to_owned(),
            },
        );
        let time = caprock_model::Millis(self.now);
        let entry = caprock_registry::entry(time, command);
        self.quorum.log.push(Some(std::rc::Rc::new(entry)));
        for member in &mut self.members {
            member.stored = 1;
        }
        self.elect(0);
    }

    /// Returns whether the node is still expected to make progress.
    pub fn is_up(&mut self, node: Node) -> bool {
        self.process(node).is_some_and(|process| process.is_up())
    }
}
