//! `holdfast ps`: lists the nodes and masters of the local cluster, with their process state and network links.
//! Without a default cluster, it lists the named ones.

use holdfast_network::Rules;
use serde_json::{Value, json};

use super::network::text::{node_json, of_node};
use super::{masters, network};
use crate::cluster::local::{Links, LocalCluster, LocalMaster, LocalNode, Places};
use crate::output::{Format, Outcome, Output, Table, or_dash, print_line, shell};

const SCHEMA: &str = "holdfast.ps/v1";

pub(crate) async fn run(places: &Places, output: Output) -> Outcome<()> {
    if output.format == Format::Text && places.name.is_default() && !places.state_file().exists() {
        let others = LocalCluster::others(places);
        if !others.is_empty() {
            list_clusters(&others, output);
            return Ok(());
        }
    }
    let cluster = LocalCluster::require(places)?;
    let rules = network::rules(places, &cluster).await;
    let all: Vec<u64> = cluster.nodes.iter().map(|node| node.id).collect();
    let nodes = cluster.nodes.iter().map(|node| {
        let network = match (&rules, cluster.links) {
            (Some(rules), _) => of_node(rules, node.id, &all),
            (None, Links::Direct) => "direct".to_owned(),
            (None, Links::Network) => "stopped".to_owned(),
        };
        let state = node.state().name().to_owned();
        [node.name(), node.endpoint.clone(), or_dash(node.pid()), state, network]
    });
    let nodes = Table::new(&["NODE", "ENDPOINT", "PID", "STATE", "NETWORK"], nodes);
    let rows = Vec::from_iter(cluster.nodes.iter().map(|node| row(node, rules.as_ref(), &all)));
    let masters = LocalMaster::load_all(places)?;
    // Scripts expect each line of jsonl to be a node.
    if masters.is_empty() || output.format == Format::Jsonl {
        output.list(SCHEMA, "nodes", &nodes, rows);
        return Ok(());
    }
    let text = format!("{}\n\n{}", nodes.text(), masters_table(&masters).text());
    let json = json!({ "schema": SCHEMA, "nodes": rows });
    output.answer_lines(text.lines(), || masters::add_json(json, places, &masters));
    Ok(())
}

/// Lists the named clusters in place of the default one. JSON describes one cluster, so scripts get an error instead.
fn list_clusters(clusters: &[LocalCluster], output: Output) {
    let rows = clusters.iter().map(|cluster| {
        let running = format!("{} of {}", cluster.running_endpoints().len(), cluster.nodes.len());
        [cluster.name.clone(), running, cluster.endpoints().join(",")]
    });
    let table = Table::new(&["CLUSTER", "RUNNING", "ENDPOINTS"], rows);
    table.text().lines().for_each(print_line);
    output.note("None is called default. For the nodes of one: holdfast ps --name NAME");
}

fn masters_table(masters: &[LocalMaster]) -> Table {
    let rows = masters.iter().map(|master| {
        let words: Vec<String> = master.command.iter().map(|word| shell::word(word)).collect();
        let command = if words.is_empty() { "(numbered jobs)".to_owned() } else { words.join(" ") };
        let state = master.state().name().to_owned();
        [master.name.clone(), master.changesource.clone(), or_dash(master.pid()), state, command]
    });
    Table::new(&["MASTER", "CHANGESOURCE", "PID", "STATE", "COMMAND"], rows)
}

/// Returns a node as JSON. Its `network` field is null if there is no proxy process, or if the proxy does not answer.
fn row(node: &LocalNode, rules: Option<&Rules>, all: &[u64]) -> Value {
    json!({
        "node": node.name(),
        "pid": node.pid(),
        "state": node.state().name(),
        "endpoint": node.endpoint,
        "peer": node.peer,
        "data_dir": node.data_dir,
        "log": node.log,
        "network": rules.map(|rules| node_json(rules, node.id, all)),
    })
}

#[cfg(test)]
mod tests {
    //! Tests of the JSON rows.

    use super::*;
    use crate::cluster::local::ProcessId;

    #[test]
    fn rows_have_node_pid_state_and_endpoint() {
        let places = Places::under(std::path::Path::new("/none"));
        let mut cluster = LocalCluster::new(&places, "/d".into());
        cluster.add(&places, 7480, 7481);
        assert_eq!(
            row(&cluster.nodes[0], None, &[1]).to_string(),
            "{\"data_dir\":\"/d/n1\",\"endpoint\":\"127.0.0.1:7480\",\"log\":\
             \"/none/state/logs/n1.log\",\"network\":null,\"node\":\"n1\",\"peer\":\"127.0.0.1:7481\",\"pid\":null,\
             \"state\":\"stopped\"}"
        );
        cluster.nodes[0].process = ProcessId::of(std::process::id());
        let row = row(&cluster.nodes[0], Some(&Rules::default()), &[1]);
        assert_eq!(row["state"], "running");
        assert_eq!(row["pid"], std::process::id());
        assert_eq!(row["network"]["delay_ms"], 0);
    }
}
