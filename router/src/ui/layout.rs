//! Positions of the map's boxes and arrows. The page measures its texts, and asks only when boxes
//! or arrows come or go, so changing figures move nothing.

use graphlay::{
    Direction, Edge, Effort, Graph, LayoutOptions, Node, NodeId, Point, PortSides, Rect, Size,
};
use serde::{Deserialize, Serialize};

/// Limits of a request. The page closes groups, or asks for a filter, to stay below them.
const MAX_BOXES: usize = 200;
const MAX_ARROWS: usize = 300;
/// Limit for the points at which long arrows pass other columns. The time grows with them.
const MAX_WAYPOINTS: usize = 10_000;
/// Number of arrows from which on speed matters more than a few crossings.
const MANY_ARROWS: usize = 25;

/// All sizes are in CSS pixels.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct LayoutRequest {
    /// Arrows point down instead of right, for narrow screens.
    down: bool,
    boxes: Vec<WantedBox>,
    arrows: Vec<WantedArrow>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct WantedBox {
    /// Least size. A group grows around its boxes.
    size: [u16; 2],
    /// Position of its group among the boxes.
    group: Option<u32>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct WantedArrow {
    from: u32,
    to: u32,
    label: [u16; 2],
}

/// The lists are in the order of the request.
#[derive(Debug, PartialEq, Serialize)]
pub(super) struct Layout {
    /// Left, top, width and height of each box.
    boxes: Vec<[f64; 4]>,
    arrows: Vec<Route>,
}

#[derive(Debug, PartialEq, Serialize)]
struct Route {
    points: Vec<[f64; 2]>,
    /// Centre of the label.
    label: [f64; 2],
}

pub(super) fn layout(request: &LayoutRequest) -> Result<Layout, graphlay::LayoutError> {
    let drawn = graphlay::layout(&graph(request), &options(request))?;
    let (boxes, labels) = drawn.nodes.split_at(request.boxes.len());

    let point = |point: Point| [point.x.round(), point.y.round()];
    let boxes = boxes.iter().map(|node| {
        let [left, top] = point(Rect::from_center(node.center, node.size).min);
        [left, top, node.size.width.round(), node.size.height.round()]
    });
    let arrows = drawn.edges.chunks(2).zip(labels).map(|(halves, label)| {
        let points = halves.iter().flat_map(|half| &half.points);
        Route {
            points: points.copied().map(point).collect(),
            label: point(label.center),
        }
    });
    Ok(Layout {
        boxes: boxes.collect(),
        arrows: arrows.collect(),
    })
}

/// Each label is a node between the two halves of its arrow. So it lies on its own line, and
/// covers nothing else.
fn graph(request: &LayoutRequest) -> Graph {
    let node = |[width, height]: [u16; 2], group: Option<u32>| Node {
        size: Size::new(width.into(), height.into()),
        parent: group.map(NodeId),
        ..Node::default()
    };
    let group_of = |position: u32| request.boxes.get(position as usize)?.group;

    let mut graph = Graph::new();
    let boxes = request.boxes.iter();
    graph.nodes = boxes.map(|one| node(one.size, one.group)).collect();
    for arrow in &request.arrows {
        let label = NodeId(graph.nodes.len() as u32);
        let group = group_of(arrow.from).filter(|group| Some(*group) == group_of(arrow.to));
        graph.nodes.push(Node {
            port_sides: Some(PortSides::FacingOnly),
            ..node(arrow.label, group)
        });
        graph.edges.push(Edge::new(NodeId(arrow.from), label));
        graph.edges.push(Edge::new(label, NodeId(arrow.to)));
    }
    graph
}

fn options(request: &LayoutRequest) -> LayoutOptions {
    let mut options = LayoutOptions::layered_default();
    options.limits.max_nodes = Some(MAX_BOXES + request.arrows.len());
    options.limits.max_edges = Some(2 * MAX_ARROWS);
    options.limits.max_dummies = Some(MAX_WAYPOINTS);
    if request.arrows.len() > MANY_ARROWS {
        options.effort = Effort::Fast;
    }
    if request.down {
        options.direction = Direction::TopBottom;
    }

    let spacing = &mut options.spacing;
    spacing.layer_gap = 28.0;
    spacing.stub = 10.0;
    spacing.node_gap = 26.0;
    spacing.dummy_gap = 20.0;
    spacing.isolated_max_columns = if request.down { 2 } else { 6 };
    spacing.compound_padding = 14.0;
    // Room for the name of a group.
    spacing.compound_header = 24.0;
    // The grid of boxes without arrows leaves no extra room for these names.
    spacing.isolated_gap = spacing.compound_header + 4.0;
    options
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    const GROUPS: u32 = 4;

    /// Has cycles, loops, parallel arrows and boxes without arrows.
    fn request() -> impl Strategy<Value = LayoutRequest> {
        let boxes = vec((136..220u16, prop::option::of(0..GROUPS)), 1..30);
        let arrows = vec(any::<(u32, u32)>(), 0..45);
        (any::<bool>(), boxes, arrows).prop_map(|(down, boxes, arrows)| {
            let count = boxes.len() as u32;
            let groups = (0..GROUPS).map(|_| (136, None));
            let boxes = groups.chain(boxes).map(|(width, group)| WantedBox {
                size: [width, 52],
                group,
            });
            let arrows = arrows.into_iter().map(|(from, to)| WantedArrow {
                from: GROUPS + from % count,
                to: GROUPS + to % count,
                label: [72, 34],
            });
            LayoutRequest {
                down,
                boxes: boxes.collect(),
                arrows: arrows.collect(),
            }
        })
    }

    fn overlap(a: &[f64; 4], b: &[f64; 4]) -> bool {
        (0..2).all(|axis| a[axis] < b[axis] + b[axis + 2] && b[axis] < a[axis] + a[axis + 2])
    }

    #[test]
    fn groups_without_arrows_stay_apart() {
        let groups = (0..9).map(|_| None);
        let members = (0..9).map(Some);
        let boxes = groups.chain(members).chain([None; 2]);
        let boxes = boxes.map(|group| WantedBox {
            size: [136, 52],
            group,
        });
        let mut request = LayoutRequest {
            down: false,
            boxes: boxes.collect(),
            arrows: vec![WantedArrow {
                from: 18,
                to: 19,
                label: [72, 34],
            }],
        };

        for down in [false, true] {
            request.down = down;
            let drawn = layout(&request).unwrap().boxes;
            for (index, a) in drawn[..9].iter().enumerate() {
                assert!(!drawn[..index].iter().any(|b| overlap(a, b)), "{drawn:?}");
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        #[test]
        fn boxes_stay_apart_and_in_their_groups(request in request()) {
            let drawn = layout(&request).unwrap();
            prop_assert_eq!(&drawn, &layout(&request).unwrap());
            prop_assert!(drawn.arrows.iter().all(|route| route.points.len() >= 4));

            let placed: Vec<_> = request.boxes.iter().zip(&drawn.boxes).collect();
            for (index, (one, a)) in placed.iter().enumerate() {
                if let Some(group) = one.group {
                    let b = drawn.boxes[group as usize];
                    let is_inside = |axis: usize| b[axis] < a[axis] && a[axis] + a[axis + 2] < b[axis] + b[axis + 2];
                    prop_assert!(is_inside(0) && is_inside(1), "{:?} {:?}", a, b);
                }
                for (_, b) in placed[..index].iter().filter(|(other, _)| other.group == one.group) {
                    prop_assert!(!overlap(a, b), "{:?} {:?}", a, b);
                }
            }
        }
    }

    #[test]
    fn invalid_and_oversized_requests_are_errors() {
        let plain = r#"{"size":[9,9]}"#;
        let many = [plain; MAX_BOXES + 1].join(",");
        for (boxes, arrows) in [
            (r#"{"size":[0,0]}"#, ""),
            (r#"{"size":[9,9],"group":0}"#, ""),
            (r#"{"size":[9,9],"group":7}"#, ""),
            (plain, r#"{"from":0,"to":7,"label":[9,9]}"#),
            (&many, ""),
        ] {
            let text = format!(r#"{{"down":false,"boxes":[{boxes}],"arrows":[{arrows}]}}"#);
            assert!(
                layout(&serde_json::from_str(&text).unwrap()).is_err(),
                "{text}"
            );
        }
    }
}
